//! Messages that outgrow their first buffer: they are serialised once, and their bytes are those of rkyv and serde_json.
use std::cell::Cell;
use std::sync::Arc;

use proptest::prelude::*;
use rkyv::rancor::{Failure, Fallible};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use straightway_buffer::{BufferPool, Exhaustion, PoolConfig};
use straightway_codec::{
    Codec, CodecError, Compression, Encoder, Envelope, HEADER_BYTES, HEADROOM, JsonCodec,
    OptimizerMode, RkyvCodec, SerializationOptimizer, Stamp, compat,
};

use crate::kit::{pool, registry_of, wire_type};

thread_local! {
    static PASSES: Cell<usize> = const { Cell::new(0) };
}

/// Counts how often its field is serialised.
struct CountPass;

impl ArchiveWith<()> for CountPass {
    type Archived = ();
    type Resolver = ();

    fn resolve_with((): &(), (): (), _: rkyv::Place<()>) {}
}

impl<S: Fallible + ?Sized> SerializeWith<(), S> for CountPass {
    fn serialize_with((): &(), _: &mut S) -> Result<(), S::Error> {
        PASSES.set(PASSES.get() + 1);
        Ok(())
    }
}

impl<D: Fallible + ?Sized> DeserializeWith<(), (), D> for CountPass {
    fn deserialize_with((): &(), _: &mut D) -> Result<(), D::Error> {
        Ok(())
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn count_pass<S: serde::Serializer>((): &(), serializer: S) -> Result<S::Ok, S::Error> {
    PASSES.set(PASSES.get() + 1);
    serializer.serialize_unit()
}

wire_type! {
    #[derive(Debug, Clone, PartialEq)]
    struct Texts {
        #[rkyv(with = CountPass)]
        #[serde(serialize_with = "count_pass")]
        counter: (),
        texts: Vec<String>,
    } = texts(&[])
}

fn texts(lengths: &[usize]) -> Texts {
    let letters = ('a'..='z').cycle();
    let texts = lengths.iter().zip(letters).map(|(len, letter)| letter.to_string().repeat(*len));
    Texts { counter: (), texts: texts.collect() }
}

fn encoder() -> Encoder {
    let optimizer = SerializationOptimizer::new(OptimizerMode::On);
    Encoder::new(Arc::new(optimizer), 1 << 20).expect("an encoder")
}

#[test]
fn a_value_of_any_size_is_serialised_once() {
    let pool = pool();
    let encoder = encoder();
    let registry = registry_of::<Texts>();
    let mut shapes = vec![
        vec![20; 3],
        vec![20; 5000],
        vec![70_000],
        vec![3_000_000, 9],
        vec![100, 70_000, 200_000, 30],
        [vec![70_000], vec![11; 900]].concat(),
        [vec![11; 900], vec![70_000]].concat(),
    ];
    // The last write ends before, at and behind the end of the first buffer.
    shapes.extend((4070..4100).map(|len| vec![len]));
    for value in shapes.iter().map(|lengths| texts(lengths)) {
        let archive = rkyv::to_bytes::<Failure>(&value).expect("encoded");
        let json = serde_json::to_vec(&value).expect("encoded");
        PASSES.set(0);
        assert!(RkyvCodec.encode(&value, &pool).expect("encoded")[..] == archive[..]);
        assert_eq!(PASSES.take(), 1);
        assert!(JsonCodec.encode(&value, &pool).expect("encoded")[..] == json[..]);
        assert_eq!(PASSES.take(), 1);
        let mut message = encoder.encode(Stamp::default(), &value).expect("encoded");
        assert_eq!(PASSES.take(), 1);
        assert!(message[HEADER_BYTES..] == archive[..]);
        message.prepend(HEADROOM).expect("headroom");
        for (id, compression) in [(2, None), (9000, None), (9000, Some(Compression::Zstd))] {
            let mut envelope = Envelope::new("i".repeat(id), value.clone());
            envelope.metadata.compression = compression;
            let message = envelope.encode(&pool).expect("encoded");
            assert_eq!(PASSES.take(), 1);
            let opened = Envelope::<Texts>::open(&message, &registry, &pool, 4 << 20);
            let opened = opened.expect("opened");
            assert!(opened.id == envelope.id && opened.payload == value);
        }
    }
}

/// Lengths of texts, of which the last is repeated.
fn shape() -> impl Strategy<Value = Vec<usize>> {
    let len = prop_oneof![0..12_usize, 50..300_usize, 4000..4200_usize, 0..80_000_usize];
    let repeats = prop_oneof![Just(0), 0..400_usize, 2000..2200_usize];
    (prop::collection::vec(len, 0..4), repeats)
        .prop_map(|(lengths, repeats)| [lengths, vec![30; repeats]].concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn earlier_messages_do_not_change_the_bytes(runs in prop::collection::vec((shape(), 1..4), 1..5)) {
        let tiny_first_buffers = BufferPool::new(PoolConfig::packets()).expect("a pool");
        let encoder = encoder();
        for (lengths, repeats) in runs {
            let value = texts(&lengths);
            let archive = rkyv::to_bytes::<Failure>(&value).expect("encoded");
            for _ in 0..repeats {
                let pooled = RkyvCodec.encode(&value, &tiny_first_buffers).expect("encoded");
                prop_assert!(pooled[..] == archive[..]);
                let vector = compat::Codec::encode(&compat::RkyvCodec::new(), &value);
                prop_assert!(vector.expect("encoded") == archive[..]);
                let framed = encoder.encode_as::<Texts, _>(Stamp::default(), 1, &value);
                let mut framed = framed.expect("encoded");
                prop_assert!(framed[HEADER_BYTES..] == archive[..]);
                framed.prepend(HEADROOM).expect("headroom");
            }
        }
    }
}

#[test]
fn messages_of_a_steady_length_go_straight_to_their_buffer() {
    let pool = pool();
    let buffer_of = |texts_count| {
        let value = texts(&vec![30; texts_count]);
        let before = pool.stats().allocations;
        let mut message = RkyvCodec.encode(&value, &pool).expect("encoded");
        let allocations = pool.stats().allocations - before;
        (allocations, message.as_mut_capacity().len() - message.len())
    };
    buffer_of(5000);
    buffer_of(5100);
    // One buffer, of which only the message is initialised.
    assert_eq!(buffer_of(5200), (1, 0));
    // A wrong forecast costs a second buffer, and none is made for the message after it.
    assert_eq!(buffer_of(2000), (2, 0));
    assert_eq!(buffer_of(9000), (1, 0));
    assert_eq!(buffer_of(9000), (1, 0));
    assert_eq!(buffer_of(20_000), (2, 0));
    // A much shorter message takes no buffer of the steady length.
    buffer_of(20_000);
    let oversize = pool.stats().oversize;
    buffer_of(200);
    assert_eq!(pool.stats().oversize, oversize);
}

#[test]
fn a_message_that_just_fits_a_class_gets_that_class() {
    let pool = pool();
    for (texts_count, class) in [(430, 16 << 10), (1720, 64 << 10)] {
        for _ in 0..4 {
            let message = RkyvCodec.encode(&texts(&vec![30; texts_count]), &pool).expect("encoded");
            assert_eq!(message.capacity(), class, "for {} bytes", message.len());
        }
    }
}

#[test]
fn a_message_has_at_most_16_mebibytes() {
    let pool = pool();
    let limit = 16 << 20;
    // A string and a vector take eight bytes each.
    assert_eq!(RkyvCodec.encode(&texts(&[limit - 16]), &pool).expect("fits").len(), limit);
    for value in [texts(&[limit - 15]), texts(&[limit + 1]), texts(&[1 << 20; 17])] {
        let refused = RkyvCodec.encode(&value, &pool).map(drop);
        assert!(matches!(refused, Err(CodecError::TooLarge { .. })), "{refused:?}");
    }
}

#[test]
fn a_pool_with_room_for_one_buffer_is_enough() {
    // A call that waits for its own buffer would hang.
    for exhaustion in [Exhaustion::Fail, Exhaustion::Wait(std::time::Duration::from_hours(1))] {
        let config = PoolConfig { max_bytes: 64 << 10, exhaustion, ..PoolConfig::tiered() };
        let pool = BufferPool::new(config).expect("a pool");
        for value in [texts(&[30_000]), texts(&[30; 1000])] {
            let archive = RkyvCodec.encode(&value, &pool).expect("encoded");
            assert!(Codec::<Texts>::decode(&RkyvCodec, &archive).expect("valid") == value);
        }
        let refused = RkyvCodec.encode(&texts(&[70_000]), &pool).map(drop);
        assert!(matches!(refused, Err(CodecError::Buffer(_))), "{refused:?}");
    }
}
