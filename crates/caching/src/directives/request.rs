//! Cache directives of a request (RFC 9111 §5.2.1).
use std::time::Duration;

use http::HeaderMap;
use http::header::CACHE_CONTROL;

use super::syntax::{delta_seconds, directives};

/// The cache directives of a request. All of them are advice (RFC 9111 §5.2.1), so a malformed one is ignored.
///
/// `Pragma` is ignored too, since it is deprecated (RFC 9111 §5.4).
///
/// ```
/// use std::time::Duration;
/// use http::{HeaderMap, HeaderValue, header::CACHE_CONTROL};
/// use straightway_caching::RequestDirectives;
///
/// let mut headers = HeaderMap::new();
/// headers.insert(CACHE_CONTROL, HeaderValue::from_static("max-age=0, max-stale"));
/// let directives = RequestDirectives::of(&headers);
/// assert_eq!(directives.max_age, Some(Duration::ZERO));
/// assert_eq!(directives.max_stale, Some(Duration::MAX));
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each is a directive of its own")]
pub struct RequestDirectives {
    /// `no-cache`: the client prefers a response that was just validated.
    pub no_cache: bool,
    /// `no-store`: the response to this request must not be stored.
    pub no_store: bool,
    /// `no-transform`: the client wants the content unchanged.
    pub no_transform: bool,
    /// `only-if-cached`: the client wants a cached response, without the origin being contacted.
    pub only_if_cached: bool,
    /// `max-age`: the maximum response age that the client prefers.
    pub max_age: Option<Duration>,
    /// `max-stale`: the client accepts a response that has been stale for this long. [`Duration::MAX`] if it gives no limit.
    pub max_stale: Option<Duration>,
    /// `min-fresh`: the client prefers a response that stays fresh for this long.
    pub min_fresh: Option<Duration>,
    /// `stale-if-error`: the maximum staleness that the client accepts if the origin fails (RFC 5861 §4).
    pub stale_if_error: Option<Duration>,
}

impl RequestDirectives {
    /// Parses all `Cache-Control` headers of a request. If a directive is repeated, its first valid value is used.
    pub fn of(headers: &HeaderMap) -> Self {
        let mut found = Self::default();
        let lines = headers.get_all(CACHE_CONTROL).iter();
        for (name, argument) in lines.flat_map(|line| directives(line.as_bytes())) {
            found.add(name, argument);
        }
        found
    }

    fn add(&mut self, name: &[u8], argument: Option<&[u8]>) {
        let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
        if is("no-cache") {
            self.no_cache = true;
        } else if is("no-store") {
            self.no_store = true;
        } else if is("no-transform") {
            self.no_transform = true;
        } else if is("only-if-cached") {
            self.only_if_cached = true;
        } else if is("max-age") {
            self.max_age = self.max_age.or(delta_seconds(argument));
        } else if is("max-stale") {
            let limit =
                if argument.is_none() { Some(Duration::MAX) } else { delta_seconds(argument) };
            self.max_stale = self.max_stale.or(limit);
        } else if is("min-fresh") {
            self.min_fresh = self.min_fresh.or(delta_seconds(argument));
        } else if is("stale-if-error") {
            self.stale_if_error = self.stale_if_error.or(delta_seconds(argument));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::{fields, seeded};

    #[test]
    fn malformed_advice_is_ignored() {
        let seconds = Duration::from_secs;
        let none = RequestDirectives::default();
        for (lines, expected) in [
            ("", none),
            ("Pragma: no-cache", none),
            ("Cache-Control: No-Cache=1", RequestDirectives { no_cache: true, ..none }),
            (
                "Cache-Control: no-store\nCache-Control: only-if-cached, no-transform",
                RequestDirectives {
                    no_store: true,
                    only_if_cached: true,
                    no_transform: true,
                    ..none
                },
            ),
            (
                "Cache-Control: max-age=5, max-age=6",
                RequestDirectives { max_age: Some(seconds(5)), ..none },
            ),
            ("Cache-Control: max-age=x, min-fresh, stale-if-error=-1", none),
            (
                "Cache-Control: max-stale, min-fresh=\"7\", stale-if-error=8",
                RequestDirectives {
                    max_stale: Some(Duration::MAX),
                    min_fresh: Some(seconds(7)),
                    stale_if_error: Some(seconds(8)),
                    ..none
                },
            ),
            (
                "Cache-Control: max-stale=9",
                RequestDirectives { max_stale: Some(seconds(9)), ..none },
            ),
            ("Cache-Control: max-stale=soon", none),
        ] {
            assert_eq!(RequestDirectives::of(&fields(lines)), expected, "{lines}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn written_limits_are_read_back(
            limits in prop::collection::vec(prop::option::of(0..1_u64 << 31), 3),
            space in "[ \t]{0,2}",
        ) {
            let names = ["max-age", "Max-Stale", "MIN-FRESH"];
            let directives = names.iter().zip(&limits).filter_map(|(name, limit)| {
                limit.map(|limit| format!("{name}={limit}"))
            });
            let text = directives.collect::<Vec<_>>().join(&format!("{space},{space}"));
            let found = RequestDirectives::of(&fields(&format!("Cache-Control: {text}")));
            let found = [found.max_age, found.max_stale, found.min_fresh];
            prop_assert_eq!(found.map(|limit| limit.map(|limit| limit.as_secs())).to_vec(), limits);
        }

        #[test]
        fn any_text_is_read(text in "[ -~]{0,60}") {
            let _ = RequestDirectives::of(&fields(&format!("Cache-Control: {text}")));
        }
    }
}
