//! Encodes the response headers that the cache stores with an object.
//!
//! The format is a version byte followed by records. Each record has a kind byte, a little-endian `u16` payload length and the payload.
//! Readers skip unknown kinds, so later releases can add more. A kind that must not be skipped needs a new version, for which older readers
//! return no headers. Decoded values share the stored bytes without copying.
use bytes::{BufMut, Bytes, BytesMut};
use http::header::CONTENT_ENCODING;
use http::{HeaderName, HeaderValue};

/// Maximum encoded size of an object's stored headers. Equals the cache's size limit for attributes.
pub(crate) const MAX_BYTES: usize = 16 * 1024;

const VERSION: u8 = 1;
/// The record kind for a header that is not in [`COMMON_HEADERS`]. The payload is the name's length (one byte), the lower-case name and the
/// value.
const KIND_NAMED_HEADER: u8 = 0;
/// The lowest record kind that holds internal metadata instead of a header.
const FIRST_METADATA_KIND: u8 = 0x80;
/// The record kind that flags `Last-Modified` as ambiguous, because another version of the object may have been stored in the same second.
/// The record has no payload.
const KIND_SHARED_SECOND: u8 = FIRST_METADATA_KIND;

/// The name of the `CDN-Cache-Control` header (RFC 9213), which the `http` crate does not define.
pub(crate) const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// Common headers, which are encoded without their name: the record kind is `index + 1`. Only append to this list, because the kinds are
/// stored on disk.
static COMMON_HEADERS: [HeaderName; 8] = [
    http::header::CACHE_CONTROL,
    CDN_CACHE_CONTROL,
    http::header::EXPIRES,
    CONTENT_ENCODING,
    http::header::CONTENT_LANGUAGE,
    http::header::CONTENT_DISPOSITION,
    http::header::LINK,
    HeaderName::from_static("x-repo-commit"),
];

/// The error for headers that exceed [`MAX_BYTES`] when encoded, or for a header name longer than 255 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the headers that are kept with an object take more than 16 KiB; send fewer or shorter ones"
)]
pub(crate) struct HeadersTooLong;

/// The response headers that are stored with an object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredHeaders {
    /// Header names and values. A name may occur more than once.
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    /// Whether another version of the object may have been stored in the same second. If so, `Last-Modified` is not a strong validator.
    pub(crate) shared_second: bool,
}

impl StoredHeaders {
    /// Encodes the headers for storage. The result is empty if there are no headers and `shared_second` is false.
    pub(crate) fn encode(&self) -> Result<Bytes, HeadersTooLong> {
        let mut bytes = BytesMut::new();
        for (name, value) in &self.headers {
            if let Some(index) = COMMON_HEADERS.iter().position(|common| common == name) {
                put_record(&mut bytes, kind_of(index), &[value.as_bytes()])?;
            } else {
                let name = name.as_str().as_bytes();
                let len = u8::try_from(name.len()).map_err(|_| HeadersTooLong)?;
                put_record(&mut bytes, KIND_NAMED_HEADER, &[&[len], name, value.as_bytes()])?;
            }
        }
        if self.shared_second {
            put_record(&mut bytes, KIND_SHARED_SECOND, &[])?;
        }
        if bytes.len() > MAX_BYTES { Err(HeadersTooLong) } else { Ok(bytes.freeze()) }
    }

    /// Decodes headers written by [`Self::encode`]. Skips unknown record kinds, and returns no headers for an unknown format version.
    pub(crate) fn decode(bytes: &Bytes) -> Self {
        let mut stored_headers = Self::default();
        let Some((&VERSION, mut rest)) = bytes.split_first() else { return stored_headers };
        while let Some((&[kind, len_low, len_high], tail)) = rest.split_first_chunk() {
            let len = usize::from(u16::from_le_bytes([len_low, len_high]));
            let Some((payload, tail)) = tail.split_at_checked(len) else { break };
            rest = tail;
            if kind == KIND_SHARED_SECOND {
                stored_headers.shared_second = true;
            } else if let Some((name, value)) = decode_header(kind, payload)
                && let Ok(value) = HeaderValue::from_maybe_shared(bytes.slice_ref(value))
            {
                stored_headers.headers.push((name, value));
            }
        }
        stored_headers
    }

    /// Returns all `Content-Encoding` values joined by commas, or an empty string if there are none.
    pub(crate) fn content_encoding(&self) -> String {
        let lines = self.headers.iter().filter(|(name, _)| *name == CONTENT_ENCODING);
        let lines: Vec<_> = lines.filter_map(|(_, coding)| coding.to_str().ok()).collect();
        lines.join(", ")
    }
}

fn put_record(bytes: &mut BytesMut, kind: u8, payload: &[&[u8]]) -> Result<(), HeadersTooLong> {
    if bytes.is_empty() {
        bytes.put_u8(VERSION);
    }
    let len = payload.iter().map(|part| part.len()).sum::<usize>();
    bytes.put_u8(kind);
    bytes.put_u16_le(u16::try_from(len).map_err(|_| HeadersTooLong)?);
    for part in payload {
        bytes.put_slice(part);
    }
    Ok(())
}

#[expect(clippy::cast_possible_truncation, reason = "the list is far shorter than 128 names")]
const fn kind_of(index: usize) -> u8 {
    index as u8 + 1
}

fn decode_header(kind: u8, payload: &[u8]) -> Option<(HeaderName, &[u8])> {
    if kind == KIND_NAMED_HEADER {
        let (len, rest) = payload.split_first()?;
        let (name, value) = rest.split_at_checked(usize::from(*len))?;
        return Some((HeaderName::from_bytes(name).ok()?, value));
    }
    let name = COMMON_HEADERS.get(usize::from(kind - 1))?;
    Some((name.clone(), payload))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn name() -> impl Strategy<Value = HeaderName> {
        prop_oneof![
            (0..COMMON_HEADERS.len()).prop_map(|at| COMMON_HEADERS[at].clone()),
            "[a-z][a-z0-9-]{0,30}".prop_map(|name| HeaderName::try_from(name).expect("a name")),
        ]
    }

    fn value() -> impl Strategy<Value = HeaderValue> {
        "[ -~]{0,80}".prop_map(|value| HeaderValue::try_from(value).expect("a value"))
    }

    proptest! {
        #[test]
        fn fields_come_back_in_order_past_records_of_later_versions(
            list in prop::collection::vec((name(), value()), 0..12),
            shared_second: bool,
            unknown in (kind_of(COMMON_HEADERS.len())..=u8::MAX, prop::collection::vec(any::<u8>(), 0..40)),
        ) {
            let fields = StoredHeaders { headers: list, shared_second };
            let bytes = fields.encode().expect("short");
            prop_assert_eq!(bytes.is_empty(), fields == StoredHeaders::default());
            prop_assert_eq!(&StoredHeaders::decode(&bytes), &fields);
            let (kind, payload) = unknown;
            if kind != KIND_SHARED_SECOND {
                let mut later = BytesMut::new();
                put_record(&mut later, kind, &[&payload]).expect("short");
                later.extend_from_slice(bytes.get(1..).unwrap_or_default());
                prop_assert_eq!(&StoredHeaders::decode(&later.freeze()), &fields);
            }
        }

        #[test]
        fn no_bytes_make_the_reader_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Some(first) = bytes.first_mut() {
                *first = VERSION;
            }
            let _ = StoredHeaders::decode(&bytes.into());
        }
    }

    #[test]
    fn fields_over_the_limit_of_the_store_are_refused() {
        let fields = |len| StoredHeaders {
            headers: vec![(
                http::header::LINK,
                HeaderValue::try_from("x".repeat(len)).expect("text"),
            )],
            shared_second: false,
        };
        // One byte of version, three before the payload.
        assert_eq!(fields(MAX_BYTES - 4).encode().map(|bytes| bytes.len()), Ok(MAX_BYTES));
        for len in [MAX_BYTES - 3, 70_000] {
            assert_eq!(fields(len).encode(), Err(HeadersTooLong));
        }
    }

    /// The format is on disks: this text may only grow.
    #[test]
    fn the_encoding_stays_as_it_is() {
        let fields = StoredHeaders {
            headers: vec![
                (http::header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
                (HeaderName::from_static("x-a"), HeaderValue::from_static("b")),
            ],
            shared_second: true,
        };
        let expected = b"\x01\x01\x08\x00no-cache\x00\x05\x00\x03x-ab\x80\x00\x00";
        assert_eq!(fields.encode().as_deref(), Ok(&expected[..]));
    }
}
