//! Evaluates the conditional and range headers of a `GET` or `HEAD` for which the node is the origin server (RFC 9110 §13.2.2, §14.2).
//!
//! The node is the origin server for objects that clients `PUT` into it, and for files served from a folder. Cached responses follow the
//! caching rules in `Stored::answer` instead.
use std::ops::Range;

use http::header::{HeaderMap, IF_RANGE, RANGE};
use http::{HeaderName, HeaderValue, Method};
use straightway_caching::conditional::{self, Action, Current, Outcome};
use straightway_caching::range::{self, Decision};

/// The kind of response to send.
#[derive(Debug)]
pub enum ReadPlan {
    /// 200 with the whole body.
    Whole,
    /// 206 with these bytes.
    Single(Range<u64>),
    /// 206 with several ranges, and the multipart boundary, which the caller fills in.
    Multi(Vec<Range<u64>>, String),
    /// 304 Not Modified.
    NotModified,
    /// 412 Precondition Failed.
    PreconditionFailed,
    /// 416 Range Not Satisfiable.
    Unsatisfiable,
}

impl ReadPlan {
    /// Evaluates the request's conditions and ranges for a body of `len` bytes. `has_strong_date` is true if no earlier version has the
    /// same modification date (RFC 9110 §8.8.2.2).
    pub fn of(
        method: &Method,
        headers: &HeaderMap,
        current: Current<'_>,
        has_strong_date: bool,
        len: u64,
        now_ms: u64,
    ) -> Self {
        match conditional::evaluate(Action::Read, headers, Some(current)) {
            Outcome::Proceed => {}
            Outcome::NotModified => return Self::NotModified,
            Outcome::Failed => return Self::PreconditionFailed,
        }
        // Range is defined for GET only (RFC 9110 §14.2).
        if method != Method::GET {
            return Self::Whole;
        }
        let Some(value) = single_header_value(headers, &RANGE) else { return Self::Whole };
        if headers.contains_key(IF_RANGE) {
            let range_applies = single_header_value(headers, &IF_RANGE)
                .map(HeaderValue::as_bytes)
                .is_some_and(|if_range| {
                    conditional::range_applies(if_range, current)
                        || has_strong_date && conditional::is_date_of(if_range, current, now_ms)
                });
            if !range_applies {
                return Self::Whole;
            }
        }
        match range::decide(value.as_bytes(), len) {
            Decision::Whole => Self::Whole,
            Decision::Single(range) => Self::Single(range),
            Decision::Multi(ranges) => Self::Multi(ranges, String::new()),
            Decision::Unsatisfiable => Self::Unsatisfiable,
        }
    }
}

/// Returns the header's value if it occurs exactly once. A repeated header is malformed and counts as absent.
fn single_header_value<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a HeaderValue> {
    let mut values = headers.get_all(name).iter();
    values.next().filter(|_| values.next().is_none())
}
