//! Which bytes a `Range` header asks for (RFC 9110 §14): a pure function of the header and the object's length.
//!
//! The RFC leaves some choices to the server. A request with more than [`MAX_RANGES`] ranges gets the whole object (§14.2). Ranges are
//! merged if they overlap, or if the gap between them is smaller than a multipart header (§15.3.7.2). If only one range remains, the
//! response is not multipart.
use std::ops::Range;

/// Maximum number of ranges in one request. With more ranges, the whole object is sent.
pub const MAX_RANGES: usize = 64;

/// Ranges separated by at most this many bytes are merged, because sending the gap costs less than another multipart header.
const MERGE_GAP: u64 = 80;

/// The response to a `Range` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Send the whole object with status 200, because there is no usable `Range` header.
    Whole,
    /// Send this range with status 206.
    Single(Range<u64>),
    /// Send these ranges as `multipart/byteranges` with status 206. There are at least two, in request order, and they neither touch nor
    /// overlap.
    Multi(Vec<Range<u64>>),
    /// No requested range is satisfiable: 416.
    Unsatisfiable,
}

/// Evaluates a `Range` header value against an object of `len` bytes.
///
/// A header that cannot be parsed is ignored, as §14.2 demands.
///
/// ```
/// use straightway_caching::range::{decide, Decision};
/// assert_eq!(decide(b"bytes=0-99", 1000), Decision::Single(0..100));
/// assert_eq!(decide(b"bytes=-100", 1000), Decision::Single(900..1000));
/// assert_eq!(decide(b"bytes=1000-", 1000), Decision::Unsatisfiable);
/// assert_eq!(decide(b"lines=1-2", 1000), Decision::Whole);
/// ```
pub fn decide(header: &[u8], len: u64) -> Decision {
    let Some(set) = strip_bytes_unit(header) else { return Decision::Whole };
    if !set.contains(&b',') {
        return match resolve(set.trim_ascii(), len) {
            ResolvedRange::Invalid => Decision::Whole,
            ResolvedRange::Satisfiable(range) => Decision::Single(range),
            ResolvedRange::Unsatisfiable if len == 0 && asks_only_for_suffixes(set) => {
                Decision::Whole
            }
            ResolvedRange::Unsatisfiable => Decision::Unsatisfiable,
        };
    }
    let mut ranges: Vec<Range<u64>> = Vec::new();
    let mut specs = 0;
    for element in set.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
        if element.is_empty() {
            continue;
        }
        specs += 1;
        match resolve(element, len) {
            ResolvedRange::Invalid => return Decision::Whole,
            _ if specs > MAX_RANGES => return Decision::Whole,
            ResolvedRange::Unsatisfiable => {}
            ResolvedRange::Satisfiable(range) => merge(&mut ranges, range),
        }
    }
    match (specs, ranges.len()) {
        (0, _) => Decision::Whole,
        (_, 0) if len == 0 && asks_only_for_suffixes(set) => Decision::Whole,
        (_, 0) => Decision::Unsatisfiable,
        (_, 1) => Decision::Single(ranges.swap_remove(0)),
        _ => Decision::Multi(ranges),
    }
}

/// Strips the case-insensitive prefix `bytes=` from a `Range` value. Returns `None` if the prefix is missing.
fn strip_bytes_unit(header: &[u8]) -> Option<&[u8]> {
    let (unit, set) = header.split_at_checked(6)?;
    unit.eq_ignore_ascii_case(b"bytes=").then_some(set)
}

enum ResolvedRange {
    Invalid,
    Unsatisfiable,
    Satisfiable(Range<u64>),
}

fn resolve(spec: &[u8], len: u64) -> ResolvedRange {
    let Some(dash) = spec.iter().position(|byte| *byte == b'-') else {
        return ResolvedRange::Invalid;
    };
    let first = &spec[..dash];
    let last = &spec[dash + 1..];
    match (parse_position(first), parse_position(last)) {
        (Some(Position::At(first)), Some(Position::At(last))) if first > last => {
            ResolvedRange::Invalid
        }
        (Some(Position::At(first)), Some(last)) if first < len => {
            let end = match last {
                Position::At(last) => last.saturating_add(1).min(len),
                Position::Absent => len,
            };
            ResolvedRange::Satisfiable(first..end)
        }
        (Some(Position::Absent), Some(Position::At(suffix))) if suffix > 0 && len > 0 => {
            ResolvedRange::Satisfiable(len.saturating_sub(suffix)..len)
        }
        (Some(Position::At(_)), Some(_)) | (Some(Position::Absent), Some(Position::At(_))) => {
            ResolvedRange::Unsatisfiable
        }
        _ => ResolvedRange::Invalid,
    }
}

enum Position {
    Absent,
    At(u64),
}

/// Parses a byte position. A number beyond 64 bits saturates, because it is past the end of any
/// object.
fn parse_position(digits: &[u8]) -> Option<Position> {
    if digits.is_empty() {
        return Some(Position::Absent);
    }
    let mut value = 0_u64;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        value = value.saturating_mul(10).saturating_add(u64::from(digit - b'0'));
    }
    Some(Position::At(value))
}

/// Adds `new` to `ranges`, merging it with any overlapping or nearby ranges. The result takes the list position of the first merged range.
fn merge(ranges: &mut Vec<Range<u64>>, mut new: Range<u64>) {
    let mut place = None;
    let mut at = 0;
    while at < ranges.len() {
        let old = &ranges[at];
        if new.start <= old.end.saturating_add(MERGE_GAP)
            && old.start <= new.end.saturating_add(MERGE_GAP)
        {
            new = new.start.min(old.start)..new.end.max(old.end);
            ranges.remove(at);
            place = Some(place.map_or(at, |place: usize| place.min(at)));
            // Restart the scan, because the merged range may now be close enough to a range that was skipped.
            at = 0;
        } else {
            at += 1;
        }
    }
    ranges.insert(place.unwrap_or(ranges.len()), new);
}

/// Whether the set has only non-empty suffix ranges, such as `-5`. These are satisfiable even for
/// an empty object, but no `Content-Range` can describe the result, so the whole object is sent.
fn asks_only_for_suffixes(set: &[u8]) -> bool {
    set.split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .filter(|element| !element.is_empty())
        .all(|element| {
            element.starts_with(b"-") && element.iter().any(|byte| matches!(byte, b'1'..=b'9'))
        })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::seeded;

    #[test]
    fn ranges_follow_the_table() {
        for (header, expected) in [
            ("bytes=0-0", Decision::Single(0..1)),
            ("Bytes=0-99", Decision::Single(0..100)),
            ("bytes=500-2000", Decision::Single(500..1000)),
            ("bytes=500-", Decision::Single(500..1000)),
            ("bytes=-2000", Decision::Single(0..1000)),
            ("bytes=0-99,100-199", Decision::Single(0..200)),
            ("bytes= , 0-0, 900-", Decision::Multi(vec![0..1, 900..1000])),
            ("bytes=900-, 0-0", Decision::Multi(vec![900..1000, 0..1])),
            ("bytes=0-0, 1000-", Decision::Single(0..1)),
            ("bytes=1000-", Decision::Unsatisfiable),
            ("bytes=-0", Decision::Unsatisfiable),
            ("bytes=9-8", Decision::Whole),
            ("bytes=0-0, x", Decision::Whole),
            ("bytes=", Decision::Whole),
            ("bytes=-", Decision::Whole),
            ("bytes=+1-2", Decision::Whole),
            ("items=0-0", Decision::Whole),
            ("bytes", Decision::Whole),
        ] {
            assert_eq!(decide(header.as_bytes(), 1000), expected, "{header}");
        }
        assert_eq!(decide(b"bytes=-5", 0), Decision::Whole);
        assert_eq!(decide(b"bytes=0-", 0), Decision::Unsatisfiable);
        let many = vec!["0-0"; MAX_RANGES + 1].join(",");
        assert_eq!(decide(format!("bytes={many}").as_bytes(), 1000), Decision::Whole);
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn decisions_hold_every_byte_asked_for_once(
            specs in prop::collection::vec((0..300_u64, 0..50_u64), 1..9),
        ) {
            let text: Vec<_> = specs.iter().map(|(at, more)| format!("{at}-{}", at + more)).collect();
            let decision = decide(format!("bytes={}", text.join(",")).as_bytes(), 256);
            prop_assert_ne!(&decision, &Decision::Whole);
            let ranges = match decision {
                Decision::Single(range) => vec![range],
                Decision::Multi(ranges) => ranges,
                _ => vec![],
            };
            let holders = |byte: u64| ranges.iter().filter(|range| range.contains(&byte)).count();
            for byte in 0..256 {
                let asked = specs.iter().any(|(at, more)| (*at..=at + more).contains(&byte));
                prop_assert!(holders(byte) <= 1 && (!asked || holders(byte) == 1), "{}", byte);
            }
            prop_assert_eq!(holders(256), 0);
        }

        #[test]
        fn any_text_is_decided(text in "[0-9, -]{0,40}", len in any::<u64>()) {
            let _ = decide(format!("bytes={text}").as_bytes(), len);
        }
    }
}
