//! Serialises a stored response's status, headers and caching metadata.
//!
//! The first [`FIXED_BYTES`] hold values derived from the headers, so that no directive or date has to be parsed again. The response
//! headers follow, and then the request headers that `Vary` lists. All numbers are little-endian.
use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use crate::freshness::Freshness;
use crate::selecting::{SelectingHeaders, matches_vary_names};
use crate::{Stored, Times, Timestamp};

const VERSION: u8 = 1;
const FIXED_BYTES: usize = 64;
/// The sentinel that encodes an absent timestamp.
const NO_TIME: u64 = u64::MAX;
/// The sentinel that encodes an absent duration or header value.
const NO_VALUE: u32 = u32::MAX;

const MUST_VALIDATE: u8 = 1;
const NEVER_STALE: u8 = 2;
const IMMUTABLE: u8 = 4;
/// The flag for `Vary: *` or an equivalent, which prevents the response from matching any request.
const VARIES_BY_ALL: u8 = 8;
const STRONG_DATE: u8 = 16;
const HAD_CREDENTIALS: u8 = 32;
const HTTP: u8 = 64;
const HTTPS: u8 = 128;

impl Stored {
    /// Serialises the status, headers and caching metadata for storage next to the body. The result is about the size of the response
    /// headers.
    pub fn to_bytes(&self) -> Vec<u8> {
        let times = self.times();
        let freshness = self.freshness();
        let selecting = &self.selecting;
        let mut bytes = Vec::with_capacity(1024);
        let flags = [
            (freshness.must_validate, MUST_VALIDATE),
            (freshness.never_stale, NEVER_STALE),
            (freshness.immutable, IMMUTABLE),
            (selecting.is_none(), VARIES_BY_ALL),
            (self.has_strong_date, STRONG_DATE),
            (self.had_credentials, HAD_CREDENTIALS),
            (self.is_https == Some(false), HTTP),
            (self.is_https == Some(true), HTTPS),
        ];
        let flags = flags.iter().filter(|(set, _)| *set).fold(0, |flags, (_, flag)| flags | flag);
        bytes.extend([VERSION, flags]);
        bytes.extend(self.status().as_u16().to_le_bytes());
        let [requested, received, date] = [times.requested, times.received, self.date].map(Some);
        for time in [requested, received, times.validated, date, self.modified] {
            bytes.extend(time.map_or(NO_TIME, Timestamp::unix_ms).to_le_bytes());
        }
        for number in [
            freshness.initial_age,
            freshness.lifetime,
            freshness.stale_while_revalidate,
            freshness.stale_if_error.unwrap_or(NO_VALUE),
            saturate_u32(self.headers().len()),
        ] {
            bytes.extend(number.to_le_bytes());
        }
        for (name, value) in self.headers() {
            write_field(&mut bytes, name, Some(value));
        }
        for (name, value) in selecting.iter().flatten() {
            write_field(&mut bytes, name, value.as_ref());
        }
        bytes
    }

    /// Deserialises the output of [`to_bytes`](Self::to_bytes). Returns `None` if the input is truncated or invalid, or has a newer format
    /// version.
    ///
    /// Other damage goes unnoticed, such as a flipped bit in a value. So the caller must keep a checksum with the bytes and verify
    /// it first.
    ///
    /// Header values share the `bytes` buffer and are not copied.
    pub fn from_bytes(mut bytes: Bytes) -> Option<Self> {
        if bytes.len() < FIXED_BYTES || bytes.get_u8() != VERSION {
            return None;
        }
        let flags = bytes.get_u8();
        let has = |flag: u8| flags & flag != 0;
        let status = StatusCode::from_u16(bytes.get_u16_le()).ok()?;
        let [requested, received, validated, date, modified] = [(); 5].map(|()| {
            Some(bytes.get_u64_le()).filter(|ms| *ms != NO_TIME).map(Timestamp::from_unix_ms)
        });
        let requested = requested?;
        let received = received?;
        let date = date?;
        let freshness = Freshness {
            requested,
            initial_age: bytes.get_u32_le(),
            lifetime: bytes.get_u32_le(),
            stale_while_revalidate: bytes.get_u32_le(),
            stale_if_error: Some(bytes.get_u32_le()).filter(|seconds| *seconds != NO_VALUE),
            must_validate: has(MUST_VALIDATE),
            never_stale: has(NEVER_STALE),
            immutable: has(IMMUTABLE),
        };
        let fields = bytes.get_u32_le();
        // Each header takes at least 8 bytes. Cap the capacity accordingly, so that a corrupt count cannot cause a huge allocation.
        let room = usize::try_from(fields).ok()?.min(bytes.len() / 8);
        let mut headers = HeaderMap::try_with_capacity(room).ok()?;
        for _ in 0..fields {
            let (name, value) = read_field(&mut bytes)?;
            headers.try_append(name, value?).ok()?;
        }
        let mut selecting = Vec::new();
        while !bytes.is_empty() {
            selecting.push(read_field(&mut bytes)?);
        }
        let selecting: SelectingHeaders = (!has(VARIES_BY_ALL)).then(|| selecting.into());
        // Check that there is a request header entry for every name in `Vary`. These entries come last, so a truncated record could lose
        // some and then match the wrong requests.
        if !matches_vary_names(&selecting, &headers) {
            return None;
        }
        let times = Times { requested, received, validated };
        let has_strong_date = has(STRONG_DATE);
        Some(Self {
            status,
            headers,
            selecting,
            times,
            date,
            modified,
            has_strong_date,
            freshness,
            had_credentials: has(HAD_CREDENTIALS),
            is_https: has(HTTP | HTTPS).then_some(has(HTTPS)),
        })
    }
}

fn saturate_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(NO_VALUE)
}

fn write_field(to: &mut Vec<u8>, name: &HeaderName, value: Option<&HeaderValue>) {
    to.extend(saturate_u32(name.as_str().len()).to_le_bytes());
    to.extend(value.map_or(NO_VALUE, |value| saturate_u32(value.len())).to_le_bytes());
    to.extend(name.as_str().as_bytes());
    to.extend(value.map_or(&b""[..], HeaderValue::as_bytes));
}

fn read_field(bytes: &mut Bytes) -> Option<(HeaderName, Option<HeaderValue>)> {
    let (name_len, rest) = bytes.split_first_chunk()?;
    let (value_len, rest) = rest.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(u32::from_le_bytes(*name_len).try_into().ok()?)?;
    let name = read_name(name)?;
    let value_len = u32::from_le_bytes(*value_len);
    bytes.advance(bytes.len() - rest.len());
    if value_len == NO_VALUE {
        return Some((name, None));
    }
    let len = usize::try_from(value_len).ok().filter(|len| *len <= bytes.len())?;
    Some((name, Some(HeaderValue::from_maybe_shared(bytes.split_to(len)).ok()?)))
}

/// Parses a header name. Common names take a fast path that is about five times cheaper than general parsing.
fn read_name(name: &[u8]) -> Option<HeaderName> {
    Some(match name {
        _ if name == b"accept-ranges" => header::ACCEPT_RANGES,
        _ if name == b"cache-control" => header::CACHE_CONTROL,
        _ if name == b"content-length" => header::CONTENT_LENGTH,
        _ if name == b"content-type" => header::CONTENT_TYPE,
        _ if name == b"date" => header::DATE,
        _ if name == b"etag" => header::ETAG,
        _ if name == b"last-modified" => header::LAST_MODIFIED,
        _ if name == b"server" => header::SERVER,
        _ => HeaderName::from_bytes(name).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Policy;
    use crate::tests::{fields, seeded};

    fn stored(response: &str) -> Stored {
        let request = fields("A: 1\nA: 2");
        let at = Timestamp::from_unix_ms;
        let times = Times { requested: at(5), received: at(6), validated: Some(at(7)) };
        Stored::restore(
            &Policy::default(),
            StatusCode::NOT_FOUND,
            fields(response),
            &request,
            times,
        )
    }

    #[test]
    fn written_heads_are_read_back() {
        for response in [
            "",
            "Vary: a, b\nVary: c\nETag: \"x\"\nX:\nCache-Control: max-age=9, immutable",
            "Vary: *\nAge: 7\nCache-Control: s-maxage=4, stale-if-error=5, stale-while-revalidate=6",
        ] {
            let stored = stored(response);
            for stored in [stored.invalidated(), stored] {
                let bytes = Bytes::from(stored.to_bytes());
                assert_eq!(Stored::from_bytes(bytes), Some(stored), "{response}");
            }
        }
    }

    #[test]
    fn version_1_stays_readable() {
        // Written by version 0.1.0. Heads are stored on disk, so these bytes must not change.
        let bytes = b"\x01\x06\x94\x01\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\
            \xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\x09\0\0\0\0\0\0\0\xff\xff\xff\xff\x02\0\0\0\
            \x04\0\0\0\x04\0\0\0varya, b\
            \x0d\0\0\0\x25\0\0\0cache-controlmax-age=9, immutable, must-revalidate\
            \x01\0\0\0\x04\0\0\0a1, 2\x01\0\0\0\xff\xff\xff\xffb";
        let expected = stored("Vary: a, b\nCache-Control: max-age=9, immutable, must-revalidate");
        assert_eq!(Stored::from_bytes(Bytes::from_static(bytes)).as_ref(), Some(&expected));
        assert_eq!(expected.to_bytes(), bytes);
    }

    #[test]
    fn damaged_heads_are_refused() {
        let whole = Bytes::from(stored("Vary: a\nCache-Control: max-age=9").to_bytes());
        for len in 0..whole.len() {
            assert_eq!(Stored::from_bytes(whole.slice(..len)), None, "{len}");
        }
        let mut later = whole.to_vec();
        later[0] += 1;
        assert_eq!(Stored::from_bytes(later.into()), None);
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn any_bytes_are_a_head_or_none(mut bytes in any::<Vec<u8>>(), at in 0..99_usize, flip in any::<u8>()) {
            let _ = Stored::from_bytes(bytes.clone().into());
            let whole = stored("Vary: a\nX: 1").to_bytes();
            bytes.splice(..0, whole);
            bytes[at % 64] ^= flip;
            let _ = Stored::from_bytes(bytes.into());
        }
    }
}
