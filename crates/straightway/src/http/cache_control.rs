//! The lifetime of an object, from the caching headers of its PUT. A pure function.
//!
//! `no-store`, `no-cache`, `must-revalidate` and `max-age=0` in a PUT do not affect the object's lifetime on this node, because the
//! uploader evidently wants the object stored. They are meant for downstream caches, and are returned to clients that read the object.
use std::time::Duration;

use http::HeaderValue;
use http::header::{CACHE_CONTROL, HeaderMap};
use straightway_caching::structured::{self, Value};
use thiserror::Error;

use crate::objects::fields::CDN_CACHE_CONTROL;

/// Maximum TTL in seconds. Larger values are clamped (RFC 9111 §1.2.2).
const MAX_TTL_SECS: u64 = 1 << 31;

/// The error for a `max-age` or `s-maxage` directive whose value is not a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("max-age is not a number of seconds; send max-age=60, or leave it out")]
pub(crate) struct MalformedAge;

/// Returns the TTL that a PUT's caching headers set, if any.
///
/// A valid `CDN-Cache-Control` overrides `Cache-Control` (RFC 9213 §2.2). In both headers, `s-maxage` overrides `max-age`, as for any
/// shared cache (RFC 9111 §5.2.2.10).
pub(crate) fn lifetime(headers: &HeaderMap) -> Result<Option<Duration>, MalformedAge> {
    let seconds = match cdn_cache_control_ttl(headers) {
        Some(seconds) => seconds,
        None => cache_control_ttl(headers)?,
    };
    Ok((seconds > 0).then(|| Duration::from_secs(seconds.min(MAX_TTL_SECS))))
}

/// Returns the TTL in seconds from `CDN-Cache-Control`, or 0 if the header sets no TTL. Returns `None` if the header is absent, empty or
/// malformed.
fn cdn_cache_control_ttl(headers: &HeaderMap) -> Option<u64> {
    let lines: Vec<&[u8]> =
        headers.get_all(CDN_CACHE_CONTROL).iter().map(HeaderValue::as_bytes).collect();
    let text = lines.join(&b", "[..]);
    let members = structured::dictionary(&text).filter(|members| !members.is_empty())?;
    let seconds = |name: &[u8]| {
        let (_, value) = members.iter().find(|(key, _)| *key == name)?;
        // A value of another type is ignored (RFC 9213 §2.1).
        if let Value::Integer(seconds) = value { Some(*seconds) } else { None }
    };
    let seconds = seconds(b"s-maxage").or_else(|| seconds(b"max-age")).unwrap_or(0);
    Some(u64::try_from(seconds).unwrap_or(0))
}

/// Returns the TTL in seconds from `Cache-Control`: `s-maxage`, or else `max-age`, or else 0.
fn cache_control_ttl(headers: &HeaderMap) -> Result<u64, MalformedAge> {
    let lines = headers.get_all(CACHE_CONTROL).iter().map(HeaderValue::as_bytes);
    let MaxAgeDirectives { s_maxage, max_age } = MaxAgeDirectives::read(lines)?;
    Ok(s_maxage.or(max_age).unwrap_or(0))
}

/// Returns the freshness lifetime that these `Cache-Control` values give downstream caches: `max-age`, or else `s-maxage`.
pub(crate) fn downstream_lifetime<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Option<Duration> {
    let ages = MaxAgeDirectives::read(lines).ok()?;
    let seconds = ages.max_age.or(ages.s_maxage)?;
    Some(Duration::from_secs(seconds.min(MAX_TTL_SECS)))
}

/// The `Cache-Control` directives that set a freshness lifetime, require revalidation or forbid caching.
const LIFETIME_DIRECTIVES: [&[u8]; 5] =
    [b"max-age", b"s-maxage", b"no-cache", b"no-store", b"must-revalidate"];

/// Whether a `Cache-Control` value contains one of the [`LIFETIME_DIRECTIVES`].
pub(crate) fn has_lifetime_directive(line: &[u8]) -> bool {
    structured::members(line).any(|directive| {
        let name = directive.split(|byte| *byte == b'=').next().unwrap_or_default();
        LIFETIME_DIRECTIVES.iter().any(|known| name.eq_ignore_ascii_case(known))
    })
}

#[derive(Default)]
struct MaxAgeDirectives {
    /// The value of `s-maxage`, in seconds.
    s_maxage: Option<u64>,
    /// The value of `max-age`, in seconds.
    max_age: Option<u64>,
}

impl MaxAgeDirectives {
    fn read<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Result<Self, MalformedAge> {
        let mut ages = Self::default();
        for directive in lines.flat_map(structured::members) {
            let (name, argument) = match directive.iter().position(|byte| *byte == b'=') {
                Some(index) => (&directive[..index], &directive[index + 1..]),
                None => (directive, &[][..]),
            };
            if name.eq_ignore_ascii_case(b"s-maxage") {
                ages.s_maxage = Some(delta_seconds(argument)?);
            } else if name.eq_ignore_ascii_case(b"max-age") {
                ages.max_age = Some(delta_seconds(argument)?);
            }
        }
        Ok(ages)
    }
}

/// Parses a number of seconds, with or without quotes.
fn delta_seconds(argument: &[u8]) -> Result<u64, MalformedAge> {
    let digits =
        argument.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(argument);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(MalformedAge);
    }
    Ok(digits
        .iter()
        .fold(0_u64, |sum, digit| sum.saturating_mul(10).saturating_add(u64::from(digit - b'0'))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(general: &'static str, targeted: &'static str) -> Result<Option<u64>, MalformedAge> {
        let mut headers = HeaderMap::new();
        for (name, lines) in [(CACHE_CONTROL, general), (CDN_CACHE_CONTROL, targeted)] {
            for line in lines.split('\n').filter(|line| !line.is_empty()) {
                headers.append(name.clone(), HeaderValue::from_static(line));
            }
        }
        Ok(lifetime(&headers)?.map(|ttl| ttl.as_secs()))
    }

    #[test]
    fn lifetimes_follow_the_table() {
        for (general, targeted, expected) in [
            ("", "", None),
            ("max-age=60", "", Some(60)),
            ("public, Max-Age=\"60\", S-MaxAge=5", "", Some(5)),
            ("public\nmax-age=7", "", Some(7)),
            ("max-age=99999999999999999999999", "", Some(1 << 31)),
            ("max-age=5, x=\"a, max-age=900\"", "", Some(5)),
            ("x=\"a, max-age=60", "", Some(60)),
            // Instructions for readers do not shorten the lifetime.
            ("max-age=60, no-cache", "", Some(60)),
            ("max-age=0, must-revalidate", "", None),
            ("no-cache, no-store, must-revalidate", "", None),
            ("s-maxage=0, max-age=60", "", None),
            ("max-age=60", "max-age=600;x=1", Some(600)),
            ("max-age=60", "public\nmax-age=600", Some(600)),
            ("no-store", "max-age=600, s-maxage=6", Some(6)),
            ("max-age=60", "max-age=600, s-maxage=6.5", Some(600)),
            ("max-age=60", "s-maxage=\"6\", max-age=600", Some(600)),
            ("max-age=60", "s-maxage=0, max-age=600", None),
            ("max-age=60", "no-store", None),
            ("max-age=60", "max-age=\"600\"", None),
            ("max-age=60", "max-age=-1", None),
            // Malformed or empty: as if it were not there (RFC 9213 §2.1).
            ("max-age=60", "Max-Age=600", Some(60)),
            ("max-age=60", " ", Some(60)),
        ] {
            assert_eq!(of(general, targeted), Ok(expected), "{general:?}, {targeted:?}");
        }
    }

    #[test]
    fn ages_that_are_no_numbers_are_refused() {
        for bad in ["max-age=", "max-age", "max-age=-1", "s-maxage=1s", "max-age=soon"] {
            assert_eq!(of(bad, ""), Err(MalformedAge), "{bad}");
        }
    }
}
