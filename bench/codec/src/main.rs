//! Encodes an event of the feed into a reused buffer, reads three of its fields, and rebuilds it, at four sizes: this crate, bare
//! rkyv, serde_json, sonic-rs, postcard and prost. Also compares `encode` itself, WebSocket frames, and the optimizer's modes.
//!
//! Every contestant must return the original event before it is measured. They take turns for 11 rounds; the figures are medians.
mod encode;
mod frames;
mod instructions;
#[path = "../../../crates/codec/benches/payloads/mod.rs"]
mod payloads;
mod timing;

use std::hint::black_box;
use std::sync::Arc;

use bytes::Buf;
use prost::Message as _;
use rkyv::rancor::Failure;
use serde::{Deserialize, Serialize};
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::event::{ArchivedEvent, Event, Kind, Scope};
use straightway_codec::{Codec, Encoder, OptimizerMode, RkyvCodec, SerializationOptimizer, Stamp};

use self::timing::{TimedOperation, medians};

/// The length of the reused buffer, which holds the largest event.
const BUFFER_BYTES: usize = 2 << 20;

#[derive(Clone, PartialEq, prost::Message)]
struct ProtoEvent {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(string, tag = "3")]
    node: String,
    #[prost(uint64, tag = "4")]
    len: u64,
    #[prost(string, optional, tag = "5")]
    content_type: Option<String>,
    #[prost(string, repeated, tag = "6")]
    tags: Vec<String>,
    #[prost(string, optional, tag = "7")]
    etag: Option<String>,
    #[prost(uint64, optional, tag = "8")]
    expires_ms: Option<u64>,
}

/// The event without the attributes that omit fields from JSON, because postcard cannot omit fields.
#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct PlainEvent {
    kind: u8,
    key: String,
    node: String,
    len: u64,
    content_type: Option<String>,
    tags: Vec<String>,
    etag: Option<String>,
    expires_ms: Option<u64>,
}

fn event(payload: usize) -> Event {
    Event {
        kind: Kind::Stored,
        key: format!("artifacts/ci/{}", "k".repeat(payload)),
        node: "cache-07.example.net".into(),
        len: 123_456_789,
        content_type: Some("application/octet-stream".into()),
        tags: vec!["project:17".into(), "branch:main".into()],
        etag: Some("\"0123456789abcdef0123456789abcdef\"".into()),
        expires_ms: Some(1_790_000_000_000),
        scope: Scope::Key,
    }
}

/// A contestant's name, its encoded length in bytes, and its operations to encode, read and rebuild the event.
type Contestant<'a> =
    (&'static str, usize, TimedOperation<'a>, TimedOperation<'a>, TimedOperation<'a>);

fn main() {
    if std::env::args().any(|argument| argument == encode::COUNTED) {
        return encode::counted();
    }
    println!(
        "| payload | codec | bytes | encode ns | read 3 fields ns | rebuild ns | encode, of ours | read, of ours |\n|---|---|---|---|---|---|---|---|"
    );
    for payload in [200, 2048, 20_480, 1 << 20] {
        compare(payload);
    }
    encode::compare();
    frames::compare();
    optimizer();
}

fn compare(payload: usize) {
    let value = event(payload);
    let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
    let mut buffer = pool.acquire(BUFFER_BYTES).expect("a buffer");
    let archive = RkyvCodec.encode(&value, &pool).expect("encoded");
    let json = serde_json::to_vec(&value).expect("encoded");
    let plain = PlainEvent {
        kind: value.kind as u8,
        key: value.key.clone(),
        node: value.node.clone(),
        len: value.len,
        content_type: value.content_type.clone(),
        tags: value.tags.clone(),
        etag: value.etag.clone(),
        expires_ms: value.expires_ms,
    };
    let packed = postcard::to_allocvec(&plain).expect("encoded");
    let proto = ProtoEvent {
        kind: value.kind as u32,
        key: value.key.clone(),
        node: value.node.clone(),
        len: value.len,
        content_type: value.content_type.clone(),
        tags: value.tags.clone(),
        etag: value.etag.clone(),
        expires_ms: value.expires_ms,
    };
    let wire = proto.encode_to_vec();
    assert_eq!(Codec::<Event>::decode(&RkyvCodec, &archive).expect("sound"), value);
    assert_eq!(serde_json::from_slice::<Event>(&json).expect("sound"), value);
    assert_eq!(sonic_rs::from_slice::<Event>(&json).expect("sound"), value);
    assert_eq!(postcard::from_bytes::<PlainEvent>(&packed).expect("sound"), plain);
    assert_eq!(ProtoEvent::decode(&wire[..]).expect("sound"), proto);
    let mut text = Vec::new();
    let mut sonic = Vec::new();
    let mut card = vec![0; BUFFER_BYTES];
    let mut prost_out = Vec::new();
    let value = &value;
    let plain = &plain;
    let proto = &proto;
    let archive = &archive;
    let json = &json;
    let packed = &packed;
    let wire = &wire;
    let mut bare = Vec::new();
    assert_eq!(&rkyv::from_bytes::<Event, Failure>(archive).expect("sound"), value);
    let contestants: Vec<Contestant<'_>> = vec![
        (
            "rkyv (straightway)",
            archive.len(),
            Box::new(|| {
                buffer.clear();
                black_box(RkyvCodec.encode_into(black_box(value), &mut buffer).expect("fits"));
            }),
            Box::new(|| {
                let seen = Codec::<Event>::access(&RkyvCodec, black_box(archive)).expect("sound");
                black_box((seen.key.len(), seen.len.to_native(), seen.tags.len()));
            }),
            Box::new(|| {
                black_box(Codec::<Event>::decode(&RkyvCodec, black_box(archive)).expect("sound"));
            }),
        ),
        (
            "rkyv (bare)",
            archive.len(),
            Box::new(|| {
                bare.clear();
                black_box(
                    rkyv::api::high::to_bytes_in::<_, Failure>(black_box(value), &mut bare)
                        .expect("encoded"),
                );
            }),
            Box::new(|| {
                let seen = rkyv::api::low::access::<ArchivedEvent, Failure>(black_box(archive))
                    .expect("sound");
                black_box((seen.key.len(), seen.len.to_native(), seen.tags.len()));
            }),
            Box::new(|| {
                black_box(rkyv::from_bytes::<Event, Failure>(black_box(archive)).expect("sound"));
            }),
        ),
        (
            "serde_json",
            json.len(),
            Box::new(|| {
                text.clear();
                serde_json::to_writer(&mut text, black_box(value)).expect("encoded");
                black_box(&text);
            }),
            Box::new(|| {
                let seen: Event = serde_json::from_slice(black_box(json)).expect("sound");
                black_box((seen.key.len(), seen.len, seen.tags.len()));
            }),
            Box::new(|| {
                black_box(serde_json::from_slice::<Event>(black_box(json)).expect("sound"));
            }),
        ),
        (
            "sonic-rs",
            json.len(),
            Box::new(|| {
                sonic.clear();
                sonic_rs::to_writer(&mut sonic, black_box(value)).expect("encoded");
                black_box(&sonic);
            }),
            Box::new(|| {
                let seen: Event = sonic_rs::from_slice(black_box(json)).expect("sound");
                black_box((seen.key.len(), seen.len, seen.tags.len()));
            }),
            Box::new(|| {
                black_box(sonic_rs::from_slice::<Event>(black_box(json)).expect("sound"));
            }),
        ),
        (
            "postcard",
            packed.len(),
            Box::new(|| {
                black_box(postcard::to_slice(black_box(plain), &mut card).expect("fits"));
            }),
            Box::new(|| {
                let seen: PlainEvent = postcard::from_bytes(black_box(packed)).expect("sound");
                black_box((seen.key.len(), seen.len, seen.tags.len()));
            }),
            Box::new(|| {
                black_box(postcard::from_bytes::<PlainEvent>(black_box(packed)).expect("sound"));
            }),
        ),
        (
            "prost",
            wire.len(),
            Box::new(|| {
                prost_out.clear();
                black_box(proto).encode(&mut prost_out).expect("fits");
                black_box(&prost_out);
            }),
            Box::new(|| {
                let seen = ProtoEvent::decode(black_box(&wire[..]).chunk()).expect("sound");
                black_box((seen.key.len(), seen.len, seen.tags.len()));
            }),
            Box::new(|| {
                black_box(ProtoEvent::decode(black_box(&wire[..])).expect("sound"));
            }),
        ),
    ];
    let rows: Vec<_> = contestants.iter().map(|(name, bytes, ..)| (*name, *bytes)).collect();
    let mut acts: Vec<_> = contestants
        .into_iter()
        .flat_map(|(_, _, encode, read, rebuild)| [encode, read, rebuild])
        .collect();
    let times = medians(&mut acts);
    let ours = &times[..3];
    for ((name, bytes), [encode, read, rebuild]) in rows.iter().zip(times.as_chunks().0) {
        println!(
            "| {payload} | {name} | {bytes} | {encode:.0} | {read:.0} | {rebuild:.0} | {:.1} | {:.1} |",
            encode / ours[0],
            read / ours[1]
        );
    }
}

/// Measures a whole framed message in each mode of the optimizer.
fn optimizer() {
    println!("\n| optimizer | ns a message | of off |\n|---|---|---|");
    let value = event(200);
    let encoders = [OptimizerMode::Off, OptimizerMode::Observe, OptimizerMode::On].map(|mode| {
        (
            mode,
            Encoder::new(Arc::new(SerializationOptimizer::new(mode)), 1 << 20).expect("an encoder"),
        )
    });
    let value = &value;
    let medians = medians(&mut encoders.each_ref().map(|(_, encoder)| -> TimedOperation<'_> {
        Box::new(move || {
            drop(black_box(
                encoder.encode(Stamp::default(), black_box(value)).expect("encoded").share(),
            ))
        })
    }));
    for ((mode, _), ns) in encoders.iter().zip(&medians) {
        println!("| {mode:?} | {ns:.1} | {:.3} |", ns / medians[0]);
    }
}
