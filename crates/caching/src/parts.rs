//! Partial responses (RFC 9110 §14.4, RFC 9111 §3.3 and §3.4).
use std::fmt;
use std::ops::Range;

use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderMap};

use crate::etag::{Comparison, EntityTag};
use crate::{ResponseHead, Stored};

/// A `Content-Range` value: the byte range in a 206 response, and the length of the whole representation.
///
/// ```
/// use straightway_caching::ContentRange;
///
/// let range = ContentRange::parse(b"bytes 0-99/1000").ok_or("a range")?;
/// assert_eq!((range.bytes(), range.complete_len()), (0..100, 1000));
/// assert_eq!(range.to_string(), "bytes 0-99/1000");
/// # Ok::<(), &str>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContentRange {
    start: u64,
    end: u64,
    complete_len: u64,
}

impl ContentRange {
    /// Creates a content range. Returns `None` if `bytes` is empty or extends past `complete_len`.
    pub fn new(bytes: Range<u64>, complete_len: u64) -> Option<Self> {
        let valid = bytes.start < bytes.end && bytes.end <= complete_len;
        valid.then_some(Self { start: bytes.start, end: bytes.end, complete_len })
    }

    /// Parses a `Content-Range` value. Returns `None` if the value is invalid, its unit is not `bytes`, or the complete length is unknown.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let (unit, text) = text.trim().split_once(' ')?;
        let (range, complete_len) = text.split_once('/')?;
        let (first, last) = range.split_once('-')?;
        let bytes = parse_decimal(first)?..parse_decimal(last)?.checked_add(1)?;
        let range = Self::new(bytes, parse_decimal(complete_len)?)?;
        unit.eq_ignore_ascii_case("bytes").then_some(range)
    }

    /// The offsets of the part within the whole representation.
    pub fn bytes(&self) -> Range<u64> {
        self.start..self.end
    }

    /// Length of the whole representation in bytes.
    pub fn complete_len(&self) -> u64 {
        self.complete_len
    }

    /// Whether the range covers the whole representation.
    pub fn is_complete(&self) -> bool {
        self.bytes() == (0..self.complete_len)
    }

    /// Parses the `Content-Range` of a single-part 206. Returns `None` if the header is invalid or contradicts `Content-Length`.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut lines = headers.get_all(CONTENT_RANGE).iter();
        let range = Self::parse(lines.next()?.as_bytes())?;
        let len = headers
            .get(CONTENT_LENGTH)
            .map_or(Some(range.end - range.start), |len| parse_decimal(len.to_str().ok()?.trim()));
        (lines.next().is_none() && len == Some(range.end - range.start)).then_some(range)
    }
}

/// Formats the range as a `Content-Range` header value.
impl fmt::Display for ContentRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bytes {}-{}/{}", self.start, self.end - 1, self.complete_len)
    }
}

/// Parses a decimal number without a sign.
pub(crate) fn parse_decimal(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Returns the `ETag` if there is exactly one and it is strong. A weak tag cannot prove that two ranges come from the same body (RFC 9110
/// §15.3.7.3).
pub(crate) fn strong_tag(headers: &HeaderMap) -> Option<EntityTag<'_>> {
    let mut lines = headers.get_all(ETAG).iter();
    let tag = EntityTag::parse(lines.next()?.as_bytes())?;
    (!tag.weak && lines.next().is_none()).then_some(tag)
}

impl Stored {
    /// Whether the response has a strong validator, so that separately fetched ranges of its body can be combined. This requires a strong
    /// `ETag`, or a strong `Last-Modified` and no weak `ETag` (RFC 9110 §8.8.2.2).
    pub fn has_safe_validator(&self) -> bool {
        let is_weak = self.etag().is_some_and(|tag| tag.as_bytes().starts_with(b"W/"));
        strong_tag(&self.headers).is_some() || self.has_strong_date && !is_weak
    }

    /// Returns the byte range of `response` if it is a 206 that can be combined with this stored response. Both must have the same strong
    /// `ETag` and complete length (RFC 9111 §3.4).
    pub fn combines_with(&self, response: &ResponseHead<'_>) -> Option<ContentRange> {
        let range = ContentRange::from_headers(response.headers)?;
        let stored = strong_tag(self.headers())?;
        let new = strong_tag(response.headers)?;
        let len = self.headers().get(CONTENT_LENGTH)?.to_str().ok().and_then(parse_decimal);
        let same = stored.matches(&new, Comparison::Strong) && len == Some(range.complete_len);
        (response.status == 206 && self.status() == 200 && same).then_some(range)
    }
}

/// Returns the parts of `wanted` that no range in `held` covers, in ascending order. `held` may be unsorted and contain overlaps.
///
/// ```
/// use straightway_caching::missing;
///
/// assert_eq!(missing(10..50, &[0..20, 30..40]), [20..30, 40..50]);
/// assert_eq!(missing(10..20, &[0..20]), []);
/// ```
pub fn missing(wanted: Range<u64>, held: &[Range<u64>]) -> Vec<Range<u64>> {
    let overlaps =
        |held: &&Range<u64>| !held.is_empty() && held.start < wanted.end && wanted.start < held.end;
    let mut held: Vec<_> = held.iter().filter(overlaps).collect();
    held.sort_unstable_by_key(|held| held.start);
    // Every wanted byte before `at` is either covered by `held` or already in `missing`.
    let mut at = wanted.start;
    let mut missing = Vec::new();
    for held in held {
        if at < held.start {
            missing.push(at..held.start);
        }
        at = at.max(held.end);
    }
    if at < wanted.end {
        missing.push(at..wanted.end);
    }
    missing
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::seeded;

    #[test]
    fn ranges_without_a_complete_length_are_refused() {
        for (text, expected) in [
            ("bytes 0-0/1", ContentRange::new(0..1, 1)),
            ("Bytes 5-9/10", ContentRange::new(5..10, 10)),
            ("bytes 5-9/*", None),
            ("bytes */10", None),
            ("bytes 5-10/10", None),
            ("bytes 9-5/10", None),
            ("bytes 5-/10", None),
            ("bytes +5-9/10", None),
            ("bytes=5-9/10", None),
            ("lines 5-9/10", None),
            ("bytes 0-18446744073709551615/18446744073709551615", None),
            ("", None),
        ] {
            assert_eq!(ContentRange::parse(text.as_bytes()), expected, "{text}");
        }
    }

    /// Takes minutes if the time grows with the square of the number of ranges.
    #[test]
    fn many_ranges_can_be_held() {
        let held: Vec<_> = (0..300_000).rev().map(|at| 2 * at..2 * at + 1).collect();
        let found = missing(0..600_000, &held);
        assert!(found.iter().cloned().eq((0..300_000).map(|at| 2 * at + 1..2 * at + 2)));
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn written_ranges_are_read_back(start in any::<u32>(), len in 1..9_u64, after in 0..9_u64) {
            let start = u64::from(start);
            let range = ContentRange::new(start..start + len, start + len + after);
            let text = range.expect("valid").to_string();
            prop_assert_eq!(ContentRange::parse(text.as_bytes()), range);
        }

        #[test]
        fn any_text_is_a_range_or_none(text in "bytes [0-9*/-]{0,20}") {
            let _ = ContentRange::parse(text.as_bytes());
        }

        #[test]
        fn missing_bytes_are_those_that_no_range_holds(
            wanted in (0..40_u64, 0..40_u64),
            held in prop::collection::vec((0..40_u64, 0..40_u64), 0..5),
        ) {
            let held: Vec<_> = held.into_iter().map(|(start, end)| start..end).collect();
            let found: Vec<u64> = missing(wanted.0..wanted.1, &held).into_iter().flatten().collect();
            let expected: Vec<u64> = (wanted.0..wanted.1)
                .filter(|byte| !held.iter().any(|held| held.contains(byte)))
                .collect();
            prop_assert_eq!(found, expected);
        }
    }
}
