//! Selects the headers of a PUT that are stored with the object and returned to its readers.
use http::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, EXPIRES,
    HeaderMap, LINK,
};
use http::{HeaderName, HeaderValue};

use crate::config::settings::KeptHeaders;
use crate::objects::fields::CDN_CACHE_CONTROL;

/// The headers that are stored regardless of the settings. Turborepo and huggingface_hub require the last four.
static ALWAYS_STORED_HEADERS: [HeaderName; 11] = [
    CACHE_CONTROL,
    CDN_CACHE_CONTROL,
    CONTENT_DISPOSITION,
    CONTENT_ENCODING,
    CONTENT_LANGUAGE,
    EXPIRES,
    LINK,
    HeaderName::from_static("x-artifact-duration"),
    HeaderName::from_static("x-artifact-tag"),
    HeaderName::from_static("x-linked-etag"),
    HeaderName::from_static("x-repo-commit"),
];

/// The name prefix of S3's user metadata headers.
const USER_METADATA_PREFIX: &str = "x-amz-meta-";

/// The `Content-Encoding` with which S3 clients mark a chunked upload. It describes the transfer, not the stored object.
const AWS_CHUNKED: &[u8] = b"aws-chunked";

/// Returns the request headers to store with the object, in their original order. `extra_headers` names the headers configured in addition
/// to the standard set.
pub(crate) fn headers_to_store(
    headers: &HeaderMap,
    extra_headers: &KeptHeaders,
) -> Vec<(HeaderName, HeaderValue)> {
    // Headers listed in `Connection` are hop-by-hop (RFC 9110 §7.6.1).
    let is_hop_by_hop = |name: &HeaderName| {
        let lines = headers.get_all(CONNECTION).iter();
        lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .any(|option| option.trim_ascii().eq_ignore_ascii_case(name.as_str().as_bytes()))
    };
    let should_store = |name: &HeaderName| {
        let is_listed = ALWAYS_STORED_HEADERS.contains(name)
            || name.as_str().starts_with(USER_METADATA_PREFIX)
            || extra_headers.contains(name);
        is_listed && !is_hop_by_hop(name)
    };
    headers
        .iter()
        .filter(|(name, value)| {
            should_store(name) && !(*name == CONTENT_ENCODING && is_identity(value))
        })
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Whether `coding` is empty or `identity`. Such a `Content-Encoding` is not sent to clients (RFC 9110 §8.4).
fn is_identity(coding: &HeaderValue) -> bool {
    let coding = coding.as_bytes().trim_ascii();
    coding.is_empty() || coding.eq_ignore_ascii_case(b"identity")
}

/// Whether the body uses S3's `aws-chunked` encoding. The node does not decode it, so the chunk framing would end up in the object.
pub(crate) fn is_aws_chunked(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(CONTENT_ENCODING).iter();
    lines
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .any(|coding| coding.trim_ascii().eq_ignore_ascii_case(AWS_CHUNKED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_object_keeps_what_describes_it_and_nothing_of_the_request() {
        let mut further = KeptHeaders::default();
        further.add("X-Build").expect("may be kept");
        let headers: HeaderMap = [
            ("host", "t"),
            ("authorization", "Bearer x"),
            ("connection", "close, X-Amz-Meta-Hop"),
            ("x-amz-meta-hop", "1"),
            ("cache-control", "no-cache"),
            ("content-encoding", "identity"),
            ("content-type", "text/plain"),
            ("link", "</a>; rel=next"),
            ("link", "</b>; rel=prev"),
            ("x-amz-meta-owner", "me"),
            ("x-amz-date", "20260102T030405Z"),
            ("x-artifact-tag", "t"),
            ("x-build", "7"),
            ("x-other", "no"),
        ]
        .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
        .into_iter()
        .collect();
        let kept = headers_to_store(&headers, &further);
        let names: Vec<_> = kept.iter().map(|(name, _)| name.as_str()).collect();
        let expected =
            ["cache-control", "link", "link", "x-amz-meta-owner", "x-artifact-tag", "x-build"];
        assert_eq!(names, expected);
    }
}
