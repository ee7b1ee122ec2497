//! `encode` itself, which has to find a buffer for a message of unknown length, beside `rkyv::to_bytes` and `serde_json::to_vec`.
use std::hint::black_box;

use rkyv::rancor::Failure;
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::{Codec, RkyvCodec, compat};

use crate::payloads::{Bytes, Names, Numbers, Payload, SIZES, Text};
use crate::timing::medians;

pub fn compare() {
    println!("\n| message | bytes | encode ns | compat ns | rkyv ns | serde_json ns | serde_json, of encode | of compat |\n|---|---|---|---|---|---|---|---|");
    compare_sizes::<Numbers>();
    compare_sizes::<Names>();
    compare_sizes::<Text>();
    compare_sizes::<Bytes>();
}

fn compare_sizes<T: Payload>() {
    let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
    for len in SIZES {
        let value = T::of_len(len);
        let pooled = || RkyvCodec.encode(black_box(&value), &pool).expect("encoded");
        let vector = || compat::Codec::encode(&compat::RkyvCodec::new(), black_box(&value)).expect("encoded");
        let bare = || rkyv::to_bytes::<Failure>(black_box(&value)).expect("encoded");
        assert!(pooled()[..] == bare()[..] && vector()[..] == bare()[..]);
        let times = medians(&mut [
            Box::new(|| drop(black_box(pooled()))),
            Box::new(|| drop(black_box(vector()))),
            Box::new(|| drop(black_box(bare()))),
            Box::new(|| drop(black_box(serde_json::to_vec(black_box(&value)).expect("encoded")))),
        ]);
        let [pooled, vector, bare, json] = times[..] else { unreachable!("four contestants") };
        println!("| {} | {len} | {pooled:.0} | {vector:.0} | {bare:.0} | {json:.0} | {:.1} | {:.1} |", T::NAME, json / pooled, json / vector);
    }
}
