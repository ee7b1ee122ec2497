//! Headers of extents: written, damaged and invented.
use super::*;
use proptest::prelude::*;

static NO_EXTRAS: HeaderExtras =
    HeaderExtras { attributes: Bytes::new(), divided: None, outlives_expiry: false };

fn meta() -> impl Strategy<Value = ObjectMeta> {
    (
        "\\PC{1,200}",
        0..1u64 << 40,
        proptest::option::of("[a-z/]{1,40}"),
        proptest::collection::vec("\\PC{0,20}", 0..16),
        any::<(u64, u64)>(),
        proptest::option::of(1..u64::MAX),
        any::<Option<[u8; 32]>>(),
    )
        .prop_map(
            |(key, len, content_type, tags, (stored_ms, last_modified_ms), expires_ms, digest)| {
                ObjectMeta {
                    key,
                    len,
                    content_type,
                    tags,
                    stored_ms,
                    expires_ms,
                    last_modified_ms,
                    digest,
                }
            },
        )
}

const CHUNK: u32 = 64 * 1024;

fn extras() -> impl Strategy<Value = HeaderExtras> {
    (
        proptest::collection::vec(any::<u8>(), 0..2000),
        proptest::option::of((any::<u64>(), 1..1000u32)),
        any::<bool>(),
    )
        .prop_map(|(attributes, divided, outlives)| HeaderExtras {
            outlives_expiry: outlives,
            attributes: attributes.into(),
            divided: divided
                .map(|(body, chunks)| DividedBody { body_id: body, part_bytes: chunks * CHUNK }),
        })
}

proptest! {
    #[test]
    fn a_header_comes_back(meta in meta(), extras in extras(), hash in any::<u64>(), seq in any::<u64>()) {
        let header = ExtentHeader::new(&meta, hash, seq ^ 7, &extras);
        let large = extras.divided.is_none().then(|| header.large_layout());
        for shape in std::iter::once(header.small_layout()).chain(large) {
            let mut bytes = vec![0; 4096];
            header.encode_into(&mut bytes, seq, &shape).expect("fits");
            rewrite_seq(&mut bytes, seq ^ 1).expect("sound");
            let view = ExtentHeader::parse(&bytes).expect("sound");
            prop_assert_eq!((view.seq(), view.key_hash(), view.key()), (seq ^ 1, hash, meta.key.as_str()));
            prop_assert_eq!(view.generation(), seq ^ 7);
            prop_assert_eq!(view.extras(), extras.clone());
            prop_assert_eq!(ExtentHeader::peek_len(&bytes), Some(shape.header_len));
            prop_assert_eq!(view.content_type(), meta.content_type.as_deref());
            prop_assert_eq!(view.tags().collect::<Vec<_>>(), meta.tags.iter().map(String::as_str).collect::<Vec<_>>());
            prop_assert_eq!((view.expires_ms(), view.digest(), view.body_len()), (meta.expires_ms, meta.digest, meta.len));
            prop_assert_eq!((view.trailer_offset(), view.extent_len()), (shape.trailer_offset, shape.extent_len));
        }
    }

    #[test]
    fn any_flipped_bit_is_noticed(meta in meta(), extras in extras(), bit in any::<prop::sample::Index>()) {
        let header = ExtentHeader::new(&meta, 7, 0, &extras);
        let shape = header.small_layout();
        let mut bytes = vec![0; shape.header_len];
        header.encode_into(&mut bytes, 3, &shape).expect("fits");
        let bit = bit.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(ExtentHeader::parse(&bytes).is_err());
    }

    #[test]
    fn a_view_never_points_outside_itself(meta in meta(), at in 56..84usize, value: u8) {
        // Any byte of the lengths and offsets changed, under a right checksum.
        let header = ExtentHeader::new(&meta, 7, 0, &NO_EXTRAS);
        let shape = header.small_layout();
        let mut bytes = vec![0; shape.header_len];
        header.encode_into(&mut bytes, 3, &shape).expect("fits");
        bytes[at] = value;
        let end = bytes.len() - 4;
        let sum = crc32c(&bytes[..end]);
        bytes[end..].copy_from_slice(&sum.to_le_bytes());
        if let Ok(view) = ExtentHeader::parse(&bytes) {
            prop_assert!(view.body_offset() as usize >= bytes.len());
            prop_assert_eq!(u64::from(view.body_offset()) + view.body_len(), view.trailer_offset());
            prop_assert!(view.trailer_offset() + trailer_len(view.body_len(), true) <= view.extent_len());
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..600), genuine in any::<bool>()) {
        if genuine && bytes.len() > 8 {
            bytes[..4].copy_from_slice(&MAGIC);
            let len = bytes.len();
            bytes[4..6].copy_from_slice(&u16::try_from(len).expect("short").to_le_bytes());
            let sum = crc32c(&bytes[..len - 4]);
            bytes[len - 4..].copy_from_slice(&sum.to_le_bytes());
        }
        drop(ExtentHeader::parse(&bytes));
        drop(rewrite_seq(&mut bytes, 1));
    }
}

#[test]
fn the_longest_header_fits_its_block() {
    let tag_bytes = MAX_TAGS_AND_ATTRIBUTES_BYTES - MAX_ATTRIBUTES_BYTES;
    let tags = vec!["t".repeat(tag_bytes / MAX_TAGS); MAX_TAGS];
    let meta = ObjectMeta {
        key: "k".repeat(2048),
        len: 1 << 40,
        content_type: Some("c".repeat(MAX_CONTENT_TYPE_BYTES)),
        tags,
        stored_ms: 1,
        expires_ms: None,
        last_modified_ms: 1,
        digest: None,
    };
    let mut block = vec![0; 4096];
    let header = ExtentHeader::new(&meta, 1, 0, &NO_EXTRAS);
    header.encode_into(&mut block, 1, &header.large_layout()).expect("fits");
    ExtentHeader::parse(&block).expect("sound");
    let extras = HeaderExtras {
        attributes: vec![1; MAX_ATTRIBUTES_BYTES].into(),
        divided: Some(DividedBody { body_id: 1, part_bytes: CHUNK }),
        outlives_expiry: true,
    };
    let header = ExtentHeader::new(&meta, 1, 0, &extras);
    assert!(header.header_len() <= MAX_HEADER_BYTES, "{}", header.header_len());
}
