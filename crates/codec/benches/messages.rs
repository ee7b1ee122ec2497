//! Typed messages to bytes and back, in both encodings: `cargo bench -p straightway-codec`.
//!
//! For comparisons with other formats, see `cargo xtask bench codec`.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
use divan::{Bencher, black_box};
use straightway_buffer::{BufferPool, PoolConfig, PooledBuffer};
use straightway_codec::event::{Event, Kind};
use straightway_codec::{Codec, JsonCodec, RkyvCodec};

/// Lengths of the key, by far the longest field.
const KEYS: [usize; 2] = [200, 2048];

fn main() {
    divan::main();
}

fn event(key: usize) -> Event {
    Event {
        kind: Kind::Stored,
        key: "k".repeat(key),
        node: "cache-01".into(),
        len: 4096,
        tags: vec!["project:7b".into()],
        ..Event::default()
    }
}

fn pool() -> BufferPool {
    BufferPool::new(PoolConfig::tiered()).expect("a pool")
}

fn encoded(codec: &impl Codec<Event>, key: usize) -> PooledBuffer {
    codec.encode(&event(key), &pool()).expect("encoded")
}

/// Writing an event into a pooled buffer.
mod serialize_message {
    use super::{Bencher, Codec, Event, JsonCodec, KEYS, RkyvCodec, black_box, event, pool};

    #[divan::bench(args = KEYS)]
    fn rkyv(bencher: Bencher<'_, '_>, key: usize) {
        serialize(bencher, &RkyvCodec, key);
    }

    #[divan::bench(args = KEYS)]
    fn json(bencher: Bencher<'_, '_>, key: usize) {
        serialize(bencher, &JsonCodec, key);
    }

    fn serialize(bencher: Bencher<'_, '_>, codec: &impl Codec<Event>, key: usize) {
        let event = event(key);
        let pool = pool();
        bencher.bench_local(|| {
            drop(black_box(codec.encode(black_box(&event), &pool).expect("encoded")));
        });
    }
}

/// Reading the length of the object that an event is about.
mod message_parse {
    use super::{Bencher, Codec, Event, JsonCodec, KEYS, RkyvCodec, black_box, encoded};

    #[divan::bench(args = KEYS)]
    fn rkyv_in_place(bencher: Bencher<'_, '_>, key: usize) {
        let bytes = encoded(&RkyvCodec, key);
        bencher.bench_local(|| {
            let event = Codec::<Event>::access(&RkyvCodec, black_box(&bytes)).expect("sound");
            event.len.to_native()
        });
    }

    #[divan::bench(args = KEYS)]
    fn rkyv_rebuilt(bencher: Bencher<'_, '_>, key: usize) {
        let bytes = encoded(&RkyvCodec, key);
        bencher.bench_local(|| -> Event { RkyvCodec.decode(black_box(&bytes)).expect("sound") });
    }

    #[divan::bench(args = KEYS)]
    fn json(bencher: Bencher<'_, '_>, key: usize) {
        let bytes = encoded(&JsonCodec, key);
        bencher.bench_local(|| -> Event { JsonCodec.decode(black_box(&bytes)).expect("sound") });
    }
}
