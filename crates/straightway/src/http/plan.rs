//! Decides how to answer a GET or HEAD for an existing object. A pure function of the headers of both.
use std::ops::Range;

use http::header::{
    HeaderMap, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE,
};
use http::{HeaderName, HeaderValue, Method};

use super::conditional::{self, Action, Outcome};
use super::object_headers::ObjectHeaders;
use super::range::{self, Decision};

/// The kind of response to send.
#[derive(Debug)]
pub(crate) enum Plan {
    Whole,
    Single(Range<u64>),
    /// Several ranges, and the multipart boundary.
    Multi(Vec<Range<u64>>, String),
    NotModified,
    Failed,
    Unsatisfiable,
}

impl Plan {
    /// Judges conditions and ranges for an object of `len` bytes.
    pub(crate) fn of(
        method: &Method,
        headers: &HeaderMap,
        len: u64,
        head: &ObjectHeaders,
        now_ms: u64,
    ) -> Self {
        let current = head.current();
        match conditional::evaluate(Action::Read, headers, Some(current)) {
            Outcome::Proceed => {}
            Outcome::NotModified => return Self::NotModified,
            Outcome::Failed => return Self::Failed,
        }
        // Range is defined for GET only (RFC 9110 §14.2).
        if method != Method::GET {
            return Self::Whole;
        }
        let Some(value) = only(headers, &RANGE) else { return Self::Whole };
        if headers.contains_key(IF_RANGE) {
            let applies = only(headers, &IF_RANGE).map(HeaderValue::as_bytes).is_some_and(|is| {
                conditional::range_applies(is, current)
                    || head.has_strong_date() && conditional::is_date_of(is, current, now_ms)
            });
            if !applies {
                return Self::Whole;
            }
        }
        match range::decide(value.as_bytes(), len) {
            Decision::Whole => Self::Whole,
            Decision::Single(range) => Self::Single(range),
            // Clients would apply the content coding to the whole multipart body. Ranges may be ignored (RFC 9110 §14.2).
            Decision::Multi(_) if head.is_encoded() => Self::Whole,
            Decision::Multi(ranges) => Self::Multi(ranges, String::new()),
            Decision::Unsatisfiable => Self::Unsatisfiable,
        }
    }
}

/// Whether a request has to be judged at all: most have neither conditions nor ranges.
pub(crate) fn is_plain(headers: &HeaderMap) -> bool {
    !headers.keys().any(|name| {
        name == IF_NONE_MATCH
            || name == IF_MODIFIED_SINCE
            || name == IF_MATCH
            || name == IF_UNMODIFIED_SINCE
            || name == RANGE
    })
}

/// The header's value where it stands once; twice is malformed and counts as absent.
fn only<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a HeaderValue> {
    let mut values = headers.get_all(name).iter();
    values.next().filter(|_| values.next().is_none())
}
