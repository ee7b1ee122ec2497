//! Which stored response fits a request, by the fields that `Vary` names (RFC 9111 §4.1).
use std::cmp::Ordering;

use http::HeaderValue;
use http::header::{ACCEPT_ENCODING, ACCEPT_LANGUAGE, CONTENT_LANGUAGE, HeaderMap};

use crate::selecting::{
    SelectingHeaders, extract_selecting_headers, is_equal, is_https, matches_vary_names,
};

use crate::structured::members;
use crate::{Policy, Stored, normal};

/// How well a stored response fits a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum VariantMatch {
    /// `Accept-Language` or `Accept-Encoding` differs from the stored value, but selects the language or coding that the response has.
    Negotiated,
    /// All request headers listed in `Vary` match the stored values.
    Equal,
}

/// Returns the request header values that identify the stored variant after a revalidation. If `Vary` is unchanged and the variant already
/// matches `request`, these are the stored values. Otherwise they are taken from `request`.
pub(crate) fn updated_selecting_headers(
    policy: &Policy,
    stored: &Stored,
    request: &HeaderMap,
    updated: &HeaderMap,
) -> SelectingHeaders {
    let stays = matches_vary_names(&stored.selecting, updated)
        && variant_match(policy, stored, request).is_some();
    if stays { stored.selecting.clone() } else { extract_selecting_headers(request, updated) }
}

/// Computes the secondary cache key from the `request` headers that the response's `Vary` lists.
///
/// Returns `None` if the response can match no other request, as with `Vary: *`. Pass the headers of a [`RequestHead`](crate::RequestHead)
/// as `request`.
///
/// Two requests have the same key if and only if they match in all headers that `Vary` lists. A cache can therefore use the key to look up
/// or replace one variant of a URI. Such a lookup misses the additional matches that [`Policy::match_language`] allows. The key may be long
/// and contains control characters, so hash it if you need a short name.
///
/// ```
/// use http::{HeaderMap, HeaderValue, header::{ACCEPT_ENCODING, VARY}};
/// use straightway_caching::variant_key;
///
/// let response = HeaderMap::from_iter([(VARY, HeaderValue::from_static("Accept-Encoding"))]);
/// let key = |codings| {
///     let request = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(codings))]);
///     variant_key(&request, &response)
/// };
/// assert_eq!(key("gzip, br"), key("br,gzip"));
/// assert_ne!(key("gzip, br"), key("gzip"));
/// ```
pub fn variant_key(request: &HeaderMap, response: &HeaderMap) -> Option<Vec<u8>> {
    let mut selecting = extract_selecting_headers(request, response)?;
    selecting.sort_unstable_by(|(name, _), (other, _)| name.as_str().cmp(other.as_str()));
    let mut key = Vec::new();
    for (name, value) in &selecting {
        key.extend_from_slice(name.as_str().as_bytes());
        if let Some(value) = value {
            key.push(b':');
            normal::write(name, value.as_bytes(), &mut key);
        }
        key.push(0);
    }
    Some(key)
}

/// Returns a copy of the request headers with `Accept-Language` reduced to the most preferred language. `None` if no single language ranks
/// highest.
///
/// This supports [`Policy::match_language`] in a cache that looks up variants by [`variant_key`]. Store each response under the key for its
/// `Content-Language` as well, and look up the key of the headers returned here.
///
/// ```
/// use http::{HeaderMap, HeaderValue, header::ACCEPT_LANGUAGE};
/// use straightway_caching::with_preferred_language;
///
/// let line = HeaderValue::from_static("fr;q=0.5, de");
/// let request = HeaderMap::from_iter([(ACCEPT_LANGUAGE, line)]);
/// assert_eq!(with_preferred_language(&request).unwrap()[ACCEPT_LANGUAGE], "de");
/// ```
pub fn with_preferred_language(request: &HeaderMap) -> Option<HeaderMap> {
    let language = HeaderValue::from_bytes(preferred_language(request)?).ok()?;
    let mut request = request.clone();
    request.insert(ACCEPT_LANGUAGE, language);
    Some(request)
}

impl Stored {
    /// Whether `request` matches the original request in every header that this response's `Vary` lists.
    ///
    /// [`Policy::select`] also accepts requests that [`Policy::match_language`] allows.
    pub fn is_selected_by(&self, request: &HeaderMap) -> bool {
        let fields = self.selecting.as_deref();
        fields.is_some_and(|fields| {
            fields.iter().all(|(name, value)| is_equal(name, value.as_ref(), request))
        })
    }
}

impl Policy {
    pub(crate) fn matches_variant(&self, stored: &Stored, request: &HeaderMap) -> bool {
        variant_match(self, stored, request).is_some()
    }

    /// Returns the stored variant that best matches the request headers, or `None` if no variant matches.
    ///
    /// Exact matches are preferred, then responses with a `Vary` header, then newer responses (RFC 9111 §4.1).
    pub fn select<'a, V: AsRef<Stored>>(
        &self,
        request: &HeaderMap,
        variants: &'a [V],
    ) -> Option<&'a V> {
        let fitting = variants.iter().filter_map(|variant| {
            let stored = variant.as_ref();
            let fit = variant_match(self, stored, request)?;
            let varies = stored.selecting.as_ref().is_some_and(|fields| !fields.is_empty());
            Some(((fit, varies, stored.date, stored.times().received), variant))
        });
        fitting.max_by_key(|(rank, _)| *rank).map(|(_, variant)| variant)
    }
}

fn variant_match(policy: &Policy, stored: &Stored, request: &HeaderMap) -> Option<VariantMatch> {
    // Do not share responses between HTTP and HTTPS requests. Origins vary by scheme without declaring it in `Vary`, for example by
    // redirecting to HTTPS.
    if stored
        .is_https
        .is_some_and(|was_https| is_https(request).is_some_and(|other| was_https != other))
    {
        return None;
    }
    let mut fit = VariantMatch::Equal;
    for (name, value) in stored.selecting.as_deref()? {
        if is_equal(name, value.as_ref(), request) {
            continue;
        }
        let by_language = policy.match_language && *name == ACCEPT_LANGUAGE;
        let by_coding = policy.match_encoding && *name == ACCEPT_ENCODING;
        if !(by_language && is_preferred_language(stored.headers(), request)
            || by_coding && stored.has_coding_for(request))
        {
            return None;
        }
        fit = VariantMatch::Negotiated;
    }
    Some(fit)
}

/// Whether the response is in the one language that the request prefers to all others (RFC 9110 §12.5.4).
fn is_preferred_language(response: &HeaderMap, request: &HeaderMap) -> bool {
    let mut languages = response.get_all(CONTENT_LANGUAGE).iter();
    match (languages.next(), languages.next(), preferred_language(request)) {
        (Some(language), None, Some(preferred)) => {
            language.as_bytes().trim_ascii().eq_ignore_ascii_case(preferred)
        }
        _ => false,
    }
}

/// Returns the language with the highest nonzero weight in `Accept-Language`. Returns `None` if there is no single such language, if it is
/// `*`, or if a weight is malformed.
fn preferred_language(request: &HeaderMap) -> Option<&[u8]> {
    let lines = request.get_all(ACCEPT_LANGUAGE).iter().flat_map(|line| members(line.as_bytes()));
    let mut best = None;
    let mut highest = 0;
    for member in lines.filter(|member| !member.is_empty()) {
        let mut parts = member.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let language = parts.next()?;
        let weight = parts.next().map_or(Some(1000), parse_qvalue)?;
        match weight.cmp(&highest) {
            Ordering::Greater => (best, highest) = (Some(language), weight),
            Ordering::Equal => best = None,
            Ordering::Less => {}
        }
    }
    best.filter(|language| *language != b"*")
}

/// Parses a weight such as `q=0.5` into thousandths (RFC 9110 §12.4.2).
fn parse_qvalue(weight: &[u8]) -> Option<u32> {
    let number = weight.strip_prefix(b"q=").or_else(|| weight.strip_prefix(b"Q="))?;
    let (whole, fraction) = number.split_first()?;
    let digits = if fraction.is_empty() { fraction } else { fraction.strip_prefix(b".")? };
    if digits.len() > 3 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let padded = digits.iter().chain(b"000").take(3);
    let fraction = padded.fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0'));
    match whole {
        b'0' => Some(fraction),
        b'1' if fraction == 0 => Some(1000),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use proptest::prelude::*;

    use super::*;
    use crate::tests::{fields, seeded};
    use crate::{Times, Timestamp};

    fn stored(request: &str, response: &str) -> Stored {
        let request = fields(request);
        let response = fields(response);
        let times = Times::new(Timestamp::from_unix_ms(0), Timestamp::from_unix_ms(0));
        Stored::restore(&Policy::default(), StatusCode::OK, response, &request, times)
    }

    fn fits(vary: &str, original: &str, other: &str) -> bool {
        let stored = [stored(original, &format!("Vary: {vary}"))];
        Policy::default().select(&fields(other), &stored).is_some()
    }

    #[test]
    fn equal_requests_fit() {
        for (vary, original, other, expected) in [
            ("", "A: 1", "A: 2", true),
            ("a", "A: 1\nB: 1", "A: 1\nB: 2", true),
            ("a", "A: 1", "A: 2", false),
            ("a", "", "", true),
            ("a", "", "A: 1", false),
            ("a", "A: 1", "", false),
            ("a", "A:", "", false),
            ("a,, B", "A: 1\nB: 1", "A: 1\nB: 2", false),
            ("*", "", "", false),
            ("a, *", "A: 1", "A: 1", false),
            ("a", "A: 1, 2", "A: 1\nA: 2", true),
            ("a", "A: 1\nA: 2", "A: 1,2", true),
            ("a", "A: 1\nA: 2", "A: 1", false),
            ("a", "A: 2, 1", "A: 1\nA: 2", false),
            ("accept-encoding", "Accept-Encoding: gzip, br", "Accept-Encoding: br,gzip", true),
        ] {
            assert_eq!(fits(vary, original, other), expected, "{vary}: {original:?} {other:?}");
        }
    }

    #[test]
    fn a_response_in_the_preferred_language_fits() {
        for (language, accepted, expected) in [
            ("de", "fr;q=0.5, de;q=1.0", true),
            ("DE", "de, en;q=0.9", true),
            ("de", "en, de", false),
            ("de", "en, de;q=0.9", false),
            ("de", "de-AT, de;q=0.9", false),
            ("de", "*", false),
            ("*", "*", false),
            ("de", "de;q=0", false),
            ("de", "de;q=2", false),
            ("de", "de;q=0.1234, en;q=0.1", false),
            ("de, en", "de", false),
        ] {
            let response = format!("Vary: accept-language, a\nContent-Language: {language}");
            let stored = [stored("Accept-Language: x, y\nA: 1", &response)];
            let request = |a: u8| fields(&format!("Accept-Language: {accepted}\nA: {a}"));
            let policy = Policy { match_language: true, ..Policy::default() };
            assert_eq!(policy.select(&request(1), &stored).is_some(), expected, "{accepted}");
            assert!(policy.select(&request(2), &stored).is_none(), "the other field still counts");
            assert!(Policy::default().select(&request(1), &stored).is_none());
        }
    }

    #[test]
    fn the_best_matching_variant_is_chosen() {
        const OLD: &str = "Date: Sun, 06 Nov 1994 08:00:00 GMT";
        const NEW: &str = "Date: Sun, 06 Nov 1994 09:00:00 GMT";
        let variants = [
            stored("", NEW),
            stored("A: 1", &format!("Vary: A\n{OLD}")),
            stored("A: 1", &format!("Vary: A, B\n{NEW}")),
            stored("A: 2", &format!("Vary: A\n{NEW}")),
            stored(
                "Accept-Language: x",
                &format!("Vary: Accept-Language\nContent-Language: de\n{NEW}"),
            ),
            stored("Accept-Language: de, en;q=0.5", &format!("Vary: Accept-Language\n{OLD}")),
        ];
        for (request, expected) in [
            ("", 0),
            ("A: 1", 2),
            ("A: 1\nB: 1", 1),
            ("A: 2", 3),
            ("A: 3", 0),
            ("Accept-Language: de", 0),
            ("Accept-Language: de, en;q=0.5", 5),
        ] {
            let policy = Policy { match_language: true, ..Policy::default() };
            let found = policy.select(&fields(request), &variants);
            assert_eq!(found, Some(&variants[expected]), "{request}");
        }
        let policy = Policy { match_language: true, ..Policy::default() };
        let by_language = policy.select(&fields("Accept-Language: de"), &variants[4..]);
        assert_eq!(by_language, Some(&variants[4]));
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn requests_with_one_key_fit_the_same_response(
            original in prop::collection::vec(("[ab]", "[12, \"]{0,4}"), 0..4),
            other in prop::collection::vec(("[ab]", "[12, \"]{0,4}"), 0..4),
        ) {
            let request = |lines: &[(String, String)]| {
                let lines: Vec<_> = lines.iter().map(|(name, value)| format!("{name}: {value}")).collect();
                lines.join("\n")
            };
            let original = request(&original);
            let other = request(&other);
            let response = fields("Vary: b, a");
            let key = |request: &str| variant_key(&fields(request), &response);
            prop_assert_eq!(fits("a, b", &original, &other), key(&original) == key(&other));
            prop_assert!(fits("a, b", &original, &original));
        }

        #[test]
        fn any_weight_is_read_or_refused(value in "[a-zQ0-9;=, *.]{0,30}") {
            let _ = preferred_language(&fields(&format!("accept-language: {value}")));
        }
    }
}
