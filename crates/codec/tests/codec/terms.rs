//! Lifetime and version of envelopes, beyond what a header holds; builds that only know the header read them too.
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::event::{self, Gap, GapReason};
use straightway_codec::{
    Compression, Encoding, Envelope, Flags, HEADER_BYTES, MessageMetadata, Terms, type_id,
};

const DAY: u64 = 24 * 3600;

fn pool() -> BufferPool {
    BufferPool::new(PoolConfig::tiered()).expect("a pool")
}

/// An envelope of the sixth second of 1970.
fn envelope(ttl: Option<u64>, version: u32) -> Envelope<Gap> {
    let metadata = MessageMetadata { ttl, priority: 3, ..MessageMetadata::default() };
    let gap = Gap { from: 1, to: 2, reason: GapReason::Expired };
    Envelope { timestamp: 5000, version, ..Envelope::new("1", gap).with_metadata(metadata) }
}

#[test]
fn every_lifetime_and_version_arrives() {
    let registry = event::registry().expect("a registry");
    let pool = pool();
    for ttl in [None, Some(0), Some(49 * DAY), Some(60 * DAY), Some(u64::MAX)] {
        for version in [1, 7, 70_000] {
            for content_type in [Encoding::Rkyv, Encoding::Json] {
                let mut sent = envelope(ttl, version);
                sent.metadata.content_type = content_type;
                let bytes = sent.encode(&pool).expect("encoded");
                let opened = Envelope::<Gap>::open(&bytes, &registry, &pool, 1000);
                assert_eq!(opened.expect("opened"), sent);
                let terms = Terms::read(&bytes).expect("read");
                assert_eq!((terms.ttl, terms.version), (ttl, version));
            }
        }
    }
    let mut packed = envelope(Some(60 * DAY), 7);
    packed.metadata.compression = Some(Compression::Zstd);
    packed.metadata.source = Some("a source that is not kept in place".into());
    let bytes = packed.encode(&pool).expect("encoded");
    let opened = Envelope::<Gap>::open(&bytes, &registry, &pool, 1000).expect("opened");
    assert_eq!((opened.metadata.ttl, opened.version), (Some(60 * DAY), 7));
    let expires_ms = Terms::read(&bytes).expect("read").expires_ms;
    assert_eq!(expires_ms, Some(5000 + 60 * DAY * 1000));
    for cut in 0..bytes.len() {
        assert!(Envelope::<Gap>::open(&bytes[..cut], &registry, &pool, 1000).is_err(), "{cut}");
    }
}

#[test]
fn builds_that_only_know_the_header_read_the_rest() {
    let registry = event::registry().expect("a registry");
    let pool = pool();
    let sent = envelope(Some(60 * DAY), 7);
    let mut bytes = sent.encode(&pool).expect("encoded");
    // As such a build sees it: the flag means nothing to it.
    assert_eq!(bytes[3], 4 | 8);
    bytes[3] = 4;
    let seen = Envelope::<Gap>::open(&bytes, &registry, &pool, 1000).expect("opened");
    assert_eq!((&seen.id, &seen.payload), (&sent.id, &sent.payload));
    assert_eq!((seen.metadata.ttl, seen.version), (Some(u64::from(u32::MAX) / 1000), 1));
}

/// Golden bytes: an envelope whose lifetime and version fit into the header keeps its original layout.
#[test]
fn the_layout_of_other_envelopes_is_frozen() {
    let registry = event::registry().expect("a registry");
    let pool = pool();
    let sent = envelope(Some(60), 1);
    let none = [0; 9];
    let extension = [&b"1\xff\xff\xff\xff\xff\xff\xff"[..], &none, &none, &[0]].concat();
    let expected = [
        &b"SW\x01\x04"[..],
        &type_id("straightway.gap").to_le_bytes(),
        &[1, 0, 3, 0x0b],
        &60_000_u32.to_le_bytes(),
        &[0; 8],
        &5_000_000_u64.to_le_bytes(),
        &27_u32.to_le_bytes(),
        &extension,
        &1_u64.to_le_bytes(),
        &2_u64.to_le_bytes(),
        &[1],
    ]
    .concat();
    assert_eq!(sent.encode(&pool).expect("encoded")[..], expected[..]);
    assert_eq!(Envelope::<Gap>::open(&expected, &registry, &pool, 1000).expect("opened"), sent);

    // An extension that is too short for what its flag promises.
    let mut short = expected[..HEADER_BYTES].to_vec();
    short.extend([4, 0, 0, 0, 1, 2, 3, 4]);
    straightway_codec::Header::set_flags(&mut short, Flags::TERMS);
    assert!(Terms::read(&short).is_err());
}
