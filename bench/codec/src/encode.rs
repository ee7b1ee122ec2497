//! `encode` itself, which has to find a buffer for a message of unknown length, beside `rkyv::to_bytes` and `serde_json::to_vec`.
use std::hint::black_box;

use rkyv::rancor::Failure;
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::{Codec, RkyvCodec, compat};

use crate::instructions;
use crate::payloads::{Bytes, Names, Numbers, Payload, SIZES, Text};
use crate::timing::{TimedOperation, medians};

/// The argument with which the program runs itself under callgrind.
pub const COUNTED: &str = "counted-encode";

/// A callback that receives a message, and the calls of `encode`, `compat`, rkyv and serde_json on it.
type Visit<'a> = &'a mut dyn FnMut(&str, usize, &mut [TimedOperation<'_>; 4]);

pub fn compare() {
    let counts = instructions::of_run(COUNTED)
        .inspect_err(|error| eprintln!("instructions are not counted: {error}"))
        .unwrap_or_default();
    let mut counts = counts.as_chunks().0.iter();
    println!(
        "\n| message | bytes | encode ns | compat ns | rkyv ns | serde_json ns | serde_json, of encode | of compat | instructions of encode, of rkyv's | of compat |\n|---|---|---|---|---|---|---|---|---|---|"
    );
    visit_all(&mut |name, len, acts| {
        let [pooled, vector, bare, json] = medians(acts)[..] else {
            unreachable!("four contestants")
        };
        let shares = counts.next().map_or("- | -".into(), |[pooled, vector, bare]| {
            format!("{:.2} | {:.2}", pooled / bare, vector / bare)
        });
        println!(
            "| {name} | {len} | {pooled:.0} | {vector:.0} | {bare:.0} | {json:.0} | {:.1} | {:.1} | {shares} |",
            json / pooled,
            json / vector
        );
    });
}

/// Runs all contestants but serde_json, for callgrind to count.
pub fn counted() {
    visit_all(&mut |_, _, acts| acts[..3].iter_mut().for_each(instructions::count));
}

fn visit_all(visit: Visit<'_>) {
    visit_sizes::<Numbers>(visit);
    visit_sizes::<Names>(visit);
    visit_sizes::<Text>(visit);
    visit_sizes::<Bytes>(visit);
}

fn visit_sizes<T: Payload>(visit: Visit<'_>) {
    let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
    for len in SIZES {
        let value = T::of_len(len);
        let pooled = || RkyvCodec.encode(black_box(&value), &pool).expect("encoded");
        let vector = || {
            compat::Codec::encode(&compat::RkyvCodec::new(), black_box(&value)).expect("encoded")
        };
        let bare = || rkyv::to_bytes::<Failure>(black_box(&value)).expect("encoded");
        assert!(pooled()[..] == bare()[..] && vector()[..] == bare()[..]);
        visit(
            T::NAME,
            len,
            &mut [
                Box::new(|| drop(black_box(pooled()))),
                Box::new(|| drop(black_box(vector()))),
                Box::new(|| drop(black_box(bare()))),
                Box::new(|| {
                    drop(black_box(serde_json::to_vec(black_box(&value)).expect("encoded")))
                }),
            ],
        );
    }
}
