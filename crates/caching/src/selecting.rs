//! The selecting fields of a request: those that the `Vary` of a response names (RFC 9111 §4.1).
use http::header::{HeaderMap, VARY};
use http::{HeaderName, HeaderValue};

use crate::normal;
use crate::structured::members;

/// Maximum number of header names in `Vary`. A longer list counts as `*`.
const MAX_NAMES: usize = 32;

/// The headers listed in `Vary`, each with its value in the original request. `None` if `Vary` contains `*`, an invalid name or more than
/// [`MAX_NAMES`] names. Such a response matches no request.
pub(crate) type SelectingHeaders = Option<Box<[(HeaderName, Option<HeaderValue>)]>>;

/// Extracts the request's values for the headers listed in the response's `Vary`.
pub(crate) fn extract_selecting_headers(
    request: &HeaderMap,
    response: &HeaderMap,
) -> SelectingHeaders {
    let with_value = |name: HeaderName| {
        let value = value_of(request, &name);
        (name, value)
    };
    Some(parse_vary(response)?.into_iter().map(with_value).collect())
}

/// Returns the distinct header names in `Vary`, or `None` if it contains `*`, an invalid name or more than [`MAX_NAMES`] names.
fn parse_vary(response: &HeaderMap) -> Option<Vec<HeaderName>> {
    let mut names = Vec::new();
    let listed = response.get_all(VARY).iter().flat_map(|line| members(line.as_bytes()));
    for name in listed.filter(|name| !name.is_empty()) {
        let name = HeaderName::from_bytes(name).ok().filter(|name| name != "*")?;
        if names.contains(&name) {
            continue;
        }
        if names.len() == MAX_NAMES {
            return None;
        }
        names.push(name);
    }
    Some(names)
}

/// Whether `selecting` has exactly the header names that the response's `Vary` lists, in the same order.
pub(crate) fn matches_vary_names(selecting: &SelectingHeaders, response: &HeaderMap) -> bool {
    let selecting = selecting.as_ref();
    if response.keys().all(|name| name != VARY) {
        return selecting.is_some_and(|fields| fields.is_empty());
    }
    selecting.map(|fields| fields.iter().map(|(name, _)| name.clone()).collect())
        == parse_vary(response)
}

/// Returns the value of header `name`, joining multiple lines with commas (RFC 9110 §5.3).
fn value_of(request: &HeaderMap, name: &HeaderName) -> Option<HeaderValue> {
    let mut lines = request.get_all(name).iter();
    let first = lines.next()?;
    let Some(second) = lines.next() else { return Some(first.clone()) };
    let lines = [first, second].into_iter().chain(lines).map(HeaderValue::as_bytes);
    HeaderValue::from_bytes(&lines.collect::<Vec<_>>().join(&b", "[..])).ok()
}

/// Whether the request's header `name` matches the stored `value`. If `value` is `None`, the header must be absent.
pub(crate) fn is_equal(
    name: &HeaderName,
    value: Option<&HeaderValue>,
    request: &HeaderMap,
) -> bool {
    let mut lines = request.get_all(name).iter();
    match (value, lines.next(), lines.next()) {
        (None, None, _) => true,
        (Some(value), Some(line), None) => {
            value == line || normal::is_equal(name, value.as_bytes(), line.as_bytes())
        }
        (Some(value), Some(_), Some(_)) => value_of(request, name)
            .is_some_and(|joined| normal::is_equal(name, value.as_bytes(), joined.as_bytes())),
        _ => false,
    }
}

/// Whether the request's `X-Forwarded-Proto` is `https`. Returns `None` if the header is absent.
pub(crate) fn is_https(request: &HeaderMap) -> Option<bool> {
    // Scan the headers instead of calling `get`, because comparing a few names is cheaper than hashing `x-forwarded-proto`.
    let (_, scheme) = request.iter().find(|(name, _)| name.as_str() == "x-forwarded-proto")?;
    Some(scheme == "https")
}
