//! Decides how to answer a GET or HEAD for an existing object, as a pure function of the request's and the object's headers.
use http::Method;
use http::header::{
    HeaderMap, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, RANGE,
};
use straightway_proxy::read_plan::ReadPlan;

use super::object_headers::ObjectHeaders;

/// Evaluates the request's conditional and `Range` headers against an object of `len` bytes.
pub(crate) fn evaluate(
    method: &Method,
    headers: &HeaderMap,
    len: u64,
    object_headers: &ObjectHeaders,
    now_ms: u64,
) -> ReadPlan {
    match ReadPlan::of(
        method,
        headers,
        object_headers.current_validators(),
        object_headers.has_strong_date(),
        len,
        now_ms,
    ) {
        // Send the whole object if it has a `Content-Encoding`, because clients would try to decode the entire multipart body, including
        // its framing. RFC 9110 §14.2 allows ignoring ranges.
        ReadPlan::Multi(..) if object_headers.is_encoded() => ReadPlan::Whole,
        plan => plan,
    }
}

/// Whether the request has no conditional or `Range` headers, so the whole object is sent. This is the common case.
pub(crate) fn is_unconditional_full_read(headers: &HeaderMap) -> bool {
    !headers.keys().any(|name| {
        name == IF_NONE_MATCH
            || name == IF_MODIFIED_SINCE
            || name == IF_MATCH
            || name == IF_UNMODIFIED_SINCE
            || name == RANGE
    })
}
