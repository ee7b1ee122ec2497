//! Maven, whose resolver takes every `application/problem+json` for a failed transfer, also with the status 404. A first `mvn deploy` would
//! then stop at the missing `maven-metadata.xml`.
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Response, StatusCode};

use crate::http::problem::PROBLEM_JSON;

/// Whether the client is Maven, or a program that embeds its resolver under the default name.
pub(in crate::http) fn misreads_not_found(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).map_or_default(HeaderValue::as_bytes);
    agent.starts_with(b"Apache-Maven/") || agent.starts_with(b"Aether")
}

/// Labels the problem document of a 404 as plain JSON. It may be this node's, or that of a node which is its origin.
pub(in crate::http) fn relabel_not_found<B>(response: &mut Response<B>) {
    if response.status() == StatusCode::NOT_FOUND
        && let Some(media_type) = response.headers_mut().get_mut(CONTENT_TYPE)
        && *media_type == PROBLEM_JSON
    {
        *media_type = HeaderValue::from_static("application/json");
    }
}
