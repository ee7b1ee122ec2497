//! `ZeroCopySystem::encode` of a text, beside serde_json.
use std::hint::black_box;

use bench_libraries::{compare, print_row, repeated};
use straightway_codec::compat::{Encoding, Peer, ZeroCopySystem};

pub fn run() {
    let mut system = ZeroCopySystem::new(64 << 10);
    system.registry.register_type::<String>("chat_message", 1).expect("registered");
    let peer = Peer::new(Encoding::Rkyv);
    for len in [100, 1000] {
        let text = "some words".repeat(len / 10);
        let ours = repeated(|| {
            let encoded = system.encode(black_box("chat_message"), black_box(&text), &peer);
            black_box(encoded.expect("encoded"));
        });
        let json = repeated(|| {
            black_box(serde_json::to_vec(black_box(&text)).expect("encoded"));
        });
        let work = format!("`ZeroCopySystem::encode` of {len} bytes of text");
        print_row(&work, "serde_json", compare(ours, json));
    }
}
