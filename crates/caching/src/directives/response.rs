//! Cache directives of a response (RFC 9111 §5.2.2), and of the fields that replace `Cache-Control` for some caches (RFC 9213).
use std::time::Duration;

use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::syntax::{MAX_DELTA_SECONDS, delta_seconds, directives, unquote};
use crate::structured::{self, Value};

/// The cache directives of a response.
///
/// A directive that is malformed, or repeated with conflicting values, gets its strictest meaning (RFC 9111 §4.2.1). A duration becomes 0,
/// and `private` or `no-cache` applies to the whole response. An argument is ignored if its directive takes none. In a targeted field, an
/// `s-maxage` that is not an integer is ignored if there is a `max-age` (RFC 9213 §2.1).
///
/// ```
/// use std::time::Duration;
/// use http::{HeaderMap, HeaderValue, header::CACHE_CONTROL};
/// use straightway_caching::ResponseDirectives;
///
/// let mut headers = HeaderMap::new();
/// headers.insert(CACHE_CONTROL, HeaderValue::from_static("Public, max-age=60"));
/// let directives = ResponseDirectives::of(&headers, &[]);
/// assert!(directives.public);
/// assert_eq!(directives.max_age, Some(Duration::from_secs(60)));
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each is a directive of its own")]
pub struct ResponseDirectives {
    /// Whether the directives come from a targeted field, such as `CDN-Cache-Control`.
    /// `Cache-Control` and `Expires` are then ignored (RFC 9213 §2.2).
    pub targeted: bool,
    /// `no-store`: no cache may store the response.
    pub no_store: bool,
    /// `must-understand`: only a cache that knows the status code may store the response. It may then ignore `no-store`.
    pub must_understand: bool,
    /// `private`: a shared cache must not store the response. If the directive lists headers, it applies only to those headers.
    pub private: DirectiveScope,
    /// `public`: a cache may store the response although the status code or `Authorization` would forbid it.
    pub public: bool,
    /// `no-cache`: the response must be revalidated before each use. If the directive lists headers, omitting those headers is enough.
    pub no_cache: DirectiveScope,
    /// `must-revalidate`: once the response is stale, it must not be used without revalidation.
    pub must_revalidate: bool,
    /// `proxy-revalidate`: a shared cache must revalidate the response before using it once it is stale.
    pub proxy_revalidate: bool,
    /// `immutable`: the response does not change as long as it is fresh (RFC 8246).
    pub immutable: bool,
    /// `max-age`: how long the response is fresh.
    pub max_age: Option<Duration>,
    /// `s-maxage`: how long the response is fresh in a shared cache. Implies `proxy-revalidate`.
    pub s_maxage: Option<Duration>,
    /// `stale-while-revalidate`: how long a stale response may be used while it is validated (RFC 5861 §3).
    pub stale_while_revalidate: Option<Duration>,
    /// `stale-if-error`: how long a stale response may be used if the origin fails (RFC 5861 §4).
    pub stale_if_error: Option<Duration>,
}

/// The part of a response that `private` or `no-cache` applies to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum DirectiveScope {
    /// The directive is absent.
    #[default]
    Nothing,
    /// Only these header fields.
    Fields(Vec<HeaderName>),
    /// The whole response.
    Everything,
}

impl DirectiveScope {
    /// Returns the header names that the directive lists. Empty if the directive is absent or covers the whole response.
    pub fn fields(&self) -> &[HeaderName] {
        if let Self::Fields(names) = self { names } else { &[] }
    }

    fn add(&mut self, list: Option<&[u8]>) {
        *self = match (std::mem::take(self), list.and_then(field_names)) {
            (Self::Nothing, Some(names)) => Self::Fields(names),
            (Self::Fields(mut all), Some(names)) => {
                all.extend(names);
                Self::Fields(all)
            }
            _ => Self::Everything,
        };
    }
}

/// Parses a comma-separated list of header names. Returns `None` if the list is empty or contains an invalid name.
fn field_names(list: &[u8]) -> Option<Vec<HeaderName>> {
    let names = list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    let names: Result<Vec<_>, _> =
        names.filter(|name| !name.is_empty()).map(HeaderName::from_bytes).collect();
    names.ok().filter(|names| !names.is_empty())
}

impl ResponseDirectives {
    /// Parses a response's cache directives. Uses the first valid, non-empty header named in `targeted` (such as `CDN-Cache-Control`), and
    /// falls back to `Cache-Control`.
    pub fn of(headers: &HeaderMap, targeted: &[HeaderName]) -> Self {
        targeted.iter().find_map(|name| Self::from_targeted_header(headers, name)).unwrap_or_else(
            || {
                let mut found = Self::default();
                let lines = headers.get_all(CACHE_CONTROL).iter();
                for (name, argument) in lines.flat_map(|line| directives(line.as_bytes())) {
                    found.add(name, argument.map(unquote), || delta_seconds(argument));
                }
                found
            },
        )
    }

    /// Parses a targeted header such as `CDN-Cache-Control` as a structured dictionary. Returns `None` if the header is absent, malformed
    /// or empty (RFC 9213 §2.1).
    fn from_targeted_header(headers: &HeaderMap, name: &HeaderName) -> Option<Self> {
        if !headers.contains_key(name) {
            return None;
        }
        let lines: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        let text = lines.join(&b", "[..]);
        let members = structured::dictionary(&text).filter(|members| !members.is_empty())?;
        let mut found = Self { targeted: true, ..Self::default() };
        let has_max_age = members.iter().any(|(name, _)| *name == b"max-age");
        for (name, value) in members {
            // Without `max-age`, a malformed `s-maxage` counts as 0, so that the response gets no heuristic lifetime.
            if has_max_age && name == b"s-maxage" && !matches!(value, Value::Integer(_)) {
                continue;
            }
            let argument = match value {
                Value::Boolean(false) => continue,
                Value::Boolean(true) => None,
                Value::String(list) => Some(list),
                // Only a string can list header names. Pass an empty list for other types, so that `private` or `no-cache` applies to the
                // whole response.
                Value::Integer(_) | Value::Other => Some(&b""[..]),
            };
            // Accept only an integer as a duration. Other types must not be converted to numbers (RFC 9213 §2.1).
            found.add(name, argument, || match value {
                Value::Integer(seconds) => u64::try_from(seconds)
                    .ok()
                    .map(|seconds| Duration::from_secs(seconds).min(MAX_DELTA_SECONDS)),
                _ => None,
            });
        }
        Some(found)
    }

    /// Records the directive `name`. Depending on the directive, its argument is taken from `list` (header names) or from `seconds`.
    fn add(&mut self, name: &[u8], list: Option<&[u8]>, seconds: impl Fn() -> Option<Duration>) {
        let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
        let set = |slot: &mut Option<Duration>| {
            let new = seconds().unwrap_or_default();
            *slot = Some(if slot.is_some_and(|old| old != new) { Duration::ZERO } else { new });
        };
        if is("no-store") {
            self.no_store = true;
        } else if is("must-understand") {
            self.must_understand = true;
        } else if is("private") {
            self.private.add(list);
        } else if is("public") {
            self.public = true;
        } else if is("no-cache") {
            self.no_cache.add(list);
        } else if is("must-revalidate") {
            self.must_revalidate = true;
        } else if is("proxy-revalidate") {
            self.proxy_revalidate = true;
        } else if is("immutable") {
            self.immutable = true;
        } else if is("max-age") {
            set(&mut self.max_age);
        } else if is("s-maxage") {
            set(&mut self.s_maxage);
        } else if is("stale-while-revalidate") {
            set(&mut self.stale_while_revalidate);
        } else if is("stale-if-error") {
            set(&mut self.stale_if_error);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::{fields, seeded};

    static TARGETED: [HeaderName; 2] = [
        HeaderName::from_static("example-cache-control"),
        HeaderName::from_static("cdn-cache-control"),
    ];

    fn of(lines: &str) -> ResponseDirectives {
        ResponseDirectives::of(&fields(lines), &TARGETED)
    }

    fn names(names: &[&'static str]) -> DirectiveScope {
        DirectiveScope::Fields(names.iter().map(|name| HeaderName::from_static(name)).collect())
    }

    #[test]
    fn ages_follow_the_table() {
        for (text, expected) in [
            ("", None),
            ("public", None),
            ("max-age=60", Some(60)),
            ("MAX-Age=060", Some(60)),
            ("max-age=\"60\"", Some(60)),
            ("max-age=5, x=\"a, max-age=900\"", Some(5)),
            ("x=\"max-age=900, max-age=5", Some(5)),
            ("max-age=4294967297", Some(1 << 31)),
            ("max-age=99999999999999999999999", Some(1 << 31)),
            ("max-age=60, max-age=60", Some(60)),
            ("max-age=60, max-age=61", Some(0)),
            ("max-age=60, max-age=61, max-age=60", Some(0)),
            ("max-age", Some(0)),
            ("max-age=", Some(0)),
            ("max-age=\"\"", Some(0)),
            ("max-age=-1", Some(0)),
            ("max-age=60.5", Some(0)),
            ("max-age=60a", Some(0)),
            ("max-age='60'", Some(0)),
            ("max-age= 60", Some(0)),
            ("max-age =60", Some(0)),
            ("max-age: 60", None),
            ("xmax-age=60", None),
        ] {
            let found = of(&format!("Cache-Control: {text}")).max_age;
            assert_eq!(found, expected.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn all_lines_are_one_list() {
        let found = of("Cache-Control: s-maxage=1, Stale-While-Revalidate=2\n\
            Cache-Control: stale-if-error=3,,proxy-revalidate=x, must-revalidate,immutable\n\
            Cache-Control: No-Store=1, must-understand");
        let expected = ResponseDirectives {
            s_maxage: Some(Duration::from_secs(1)),
            stale_while_revalidate: Some(Duration::from_secs(2)),
            stale_if_error: Some(Duration::from_secs(3)),
            proxy_revalidate: true,
            must_revalidate: true,
            immutable: true,
            no_store: true,
            must_understand: true,
            ..ResponseDirectives::default()
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn an_unreadable_list_of_fields_means_all() {
        for (argument, expected) in [
            ("", DirectiveScope::Everything),
            ("=", DirectiveScope::Everything),
            ("=\"\"", DirectiveScope::Everything),
            ("=\" , \"", DirectiveScope::Everything),
            ("=\"a b\"", DirectiveScope::Everything),
            ("=\"a, b", DirectiveScope::Everything),
            ("=a", names(&["a"])),
            ("=\"Set-Cookie, x-A,\"", names(&["set-cookie", "x-a"])),
        ] {
            let found =
                of(&format!("Cache-Control: no-cache{argument}\nCache-Control: private{argument}"));
            assert_eq!((&found.no_cache, &found.private), (&expected, &expected), "{argument}");
        }
        assert_eq!(of("Cache-Control: private=a, private=\"b\"").private, names(&["a", "b"]));
        assert_eq!(of("Cache-Control: private=a, private").private, DirectiveScope::Everything);
        assert_eq!(of("Cache-Control: private, private=a").private, DirectiveScope::Everything);
    }

    #[test]
    fn the_first_valid_targeted_field_replaces_the_others() {
        let max_age = |seconds| Some(Duration::from_secs(seconds));
        for (lines, targeted, expected) in [
            ("CDN-Cache-Control: max-age=2", true, max_age(2)),
            ("CDN-Cache-Control: max-age=2\nExample-Cache-Control: max-age=3", true, max_age(3)),
            ("CDN-Cache-Control: max-age=2\nExample-Cache-Control: max-age = 3", true, max_age(2)),
            ("CDN-Cache-Control: public\nCDN-Cache-Control: max-age=2;x=1", true, max_age(2)),
            ("CDN-Cache-Control: max-age=2, max-age=3", true, max_age(3)),
            ("CDN-Cache-Control: none", true, None),
            ("CDN-Cache-Control: max-age=\"2\"", true, max_age(0)),
            ("CDN-Cache-Control: max-age=2.0", true, max_age(0)),
            ("CDN-Cache-Control: max-age=-2", true, max_age(0)),
            ("CDN-Cache-Control: max-age", true, max_age(0)),
            ("CDN-Cache-Control: max-age=99999999999", true, max_age(1 << 31)),
            ("CDN-Cache-Control:", false, max_age(1)),
            ("CDN-Cache-Control: Max-Age=2", false, max_age(1)),
            ("CDN-Cache-Control: max-age=2,", false, max_age(1)),
            ("CDN-Cache-Control: max-age=2, &", false, max_age(1)),
            ("Other-Cache-Control: max-age=2", false, max_age(1)),
        ] {
            let found = of(&format!("Cache-Control: max-age=1\n{lines}"));
            assert_eq!((found.targeted, found.max_age), (targeted, expected), "{lines}");
        }
    }

    #[test]
    fn a_targeted_s_maxage_of_another_type_does_not_hide_max_age() {
        for (text, expected) in [
            ("max-age=60, s-maxage=1.5", 60),
            ("s-maxage=\"5\", max-age=60", 60),
            ("s-maxage, max-age=60", 60),
            ("s-maxage=5, max-age=60", 5),
            ("s-maxage=0, max-age=60", 0),
            ("s-maxage=-1, max-age=60", 0),
            ("s-maxage=1.5", 0),
        ] {
            let found = of(&format!("CDN-Cache-Control: {text}"));
            let lifetime = found.s_maxage.or(found.max_age);
            assert_eq!(lifetime, Some(Duration::from_secs(expected)), "{text}");
        }
    }

    #[test]
    fn members_of_a_targeted_field_have_types() {
        let found = of("CDN-Cache-Control: no-store=?0, private=\"a, b\", no-cache=1, immutable=2");
        assert!(!found.no_store && found.immutable);
        assert_eq!(
            (found.private, found.no_cache),
            (names(&["a", "b"]), DirectiveScope::Everything)
        );
        assert_eq!(of("CDN-Cache-Control: private=(\"a\")").private, DirectiveScope::Everything);
        assert_eq!(of("CDN-Cache-Control: private").private, DirectiveScope::Everything);
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn no_other_directive_hides_no_store(
            before in "[a-z=\"\\\\ 0-9]{0,12}",
            after in "[a-z=\"\\\\ 0-9]{0,12}",
        ) {
            // A quoted string may hold it: then it is no directive.
            let quoted = before.contains('"') && after.contains('"');
            let found = of(&format!("Cache-Control: {before},no-store,{after}"));
            prop_assert!(found.no_store || quoted);
        }

        #[test]
        fn written_ages_are_read_back(seconds in 0..1_u64 << 31, quoted in any::<bool>()) {
            let quote = if quoted { "\"" } else { "" };
            let found = of(&format!("Cache-Control: s-maxage={quote}{seconds}{quote}"));
            prop_assert_eq!(found.s_maxage, Some(Duration::from_secs(seconds)));
        }

        #[test]
        fn any_text_is_read(text in "[ -~]{0,60}") {
            let _ = of(&format!("Cache-Control: {text}\nCDN-Cache-Control: {text}"));
        }
    }
}
