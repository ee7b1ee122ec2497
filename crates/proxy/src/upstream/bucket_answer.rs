//! [`BucketResponseKind`]: the one place that says whether a bucket has answered with an object, a refusal or an outage.
use http::header::{CACHE_CONTROL, EXPIRES, LOCATION, VARY};
use http::{HeaderMap, HeaderName, StatusCode};
use straightway_caching::structured::members;

use super::status::StatusClass;
use crate::ranges::remove_checksums;

/// The header that carries the S3 error code after the error response's body has been dropped.
pub(super) const ERROR_CODE_HEADER: HeaderName = HeaderName::from_static("x-amz-error-code");
const REGION_HEADER: HeaderName = HeaderName::from_static("x-amz-bucket-region");
const MAX_REGION_BYTES: usize = 64;
/// The S3 error codes that indicate a problem with the node's credentials, region or clock, rather than with the requested object.
const NODE_ERROR_CODES: [&str; 10] = [
    "AuthorizationHeaderMalformed",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidRegion",
    "InvalidSecurity",
    "InvalidToken",
    "InvalidTokenId",
    "RequestTimeTooSkewed",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
];
/// Request headers that object stores list in `Vary` but that the node never forwards from clients, so they cannot affect the response.
const IGNORED_VARY_HEADERS: [&str; 4] = [
    "accept-encoding",
    "access-control-request-headers",
    "access-control-request-method",
    "origin",
];

/// The classification of a bucket's response to a signed request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BucketResponseKind {
    /// A successful response: full or partial content, a 304, or a redirect.
    Object,
    /// The object is missing or forbidden, or the client's range or precondition was rejected.
    Refusal,
    /// The failure is unrelated to the object, so a cached copy is retained.
    Outage(BucketOutage),
}

/// A failure that affects the whole S3 bucket rather than one object.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BucketOutage {
    /// A temporary failure, so a retry may succeed. Holds the status to send to clients.
    Transient(StatusCode),
    /// The bucket rejected the node's access key or signature. Holds the error message.
    KeyRejected(String),
    /// The bucket is in another region or at another endpoint. Holds the error message.
    WrongEndpoint(String),
}

impl BucketResponseKind {
    /// Classifies a bucket's response. For an error, `headers` must have the S3 error code in [`ERROR_CODE_HEADER`]. `signed_region` is the region
    /// that the request was signed for.
    pub(super) fn classify(status: StatusCode, headers: &HeaderMap, signed_region: &str) -> Self {
        let header_text =
            |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        let status_code = status.as_u16();
        let error_code = header_text(ERROR_CODE_HEADER);
        let region = header_text(REGION_HEADER).filter(|region| region.len() <= MAX_REGION_BYTES);
        // Treat a redirect without `Location` as an error, because clients would mistake its body for the object.
        let lacks_location =
            status.is_redirection() && status_code != 304 && !headers.contains_key(LOCATION);
        if lacks_location
            || matches!(status_code, 301 | 400)
                && region.is_some_and(|region| region != signed_region)
        {
            let location = region
                .map_or("at another endpoint".into(), |region| format!("in the region {region}"));
            return Self::Outage(BucketOutage::WrongEndpoint(format!(
                "the bucket answers {status_code} because it is {location}; correct origin and s3_region"
            )));
        }
        match StatusClass::from_status(status) {
            StatusClass::Found => Self::Object,
            _ if status_code == 401
                || error_code.is_some_and(|error_code| NODE_ERROR_CODES.contains(&error_code)) =>
            {
                Self::Outage(BucketOutage::KeyRejected(format!(
                    "the bucket refuses the node's signature with {}; check the key, s3_region and the clock",
                    error_code.unwrap_or("401")
                )))
            }
            StatusClass::Outage => Self::Outage(BucketOutage::Transient(status)),
            // S3 reports `RequestTimeout` with status 400. The error is temporary, so turn it into a 503.
            _ if error_code == Some("RequestTimeout") => {
                Self::Outage(BucketOutage::Transient(StatusCode::SERVICE_UNAVAILABLE))
            }
            _ => Self::Refusal,
        }
    }
}

/// Whether `status` is ambiguous, so that the S3 error code is needed to tell a rejected object from a problem with the node's key or
/// settings.
pub(super) fn depends_on_code(status: StatusCode) -> bool {
    matches!(status, StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN)
}

/// Removes the response headers that apply only between the bucket and the node, so that the object can be cached for all clients.
pub(super) fn make_shareable(status: StatusCode, headers: &mut HeaderMap) {
    if sorted_header_values(headers, &VARY)
        .iter()
        .all(|name| IGNORED_VARY_HEADERS.contains(&name.as_str()))
    {
        headers.remove(VARY);
    }
    // Google Cloud Storage sends `private, max-age=0` for every non-public object that has no lifetime of its own. Ignore that, because the
    // node is the only user the bucket sees.
    if sorted_header_values(headers, &CACHE_CONTROL) == ["max-age=0", "private"] {
        headers.remove(CACHE_CONTROL);
        headers.remove(EXPIRES);
    }
    // Remove checksum headers from a partial response, because its headers may be cached as the headers of the whole object.
    if status == StatusCode::PARTIAL_CONTENT {
        remove_checksums(headers);
    }
}

/// Returns the comma-separated values of the header `name`, sorted and in lower case.
fn sorted_header_values(headers: &HeaderMap, name: &HeaderName) -> Vec<String> {
    let values = headers.get_all(name).iter().flat_map(|line| members(line.as_bytes()));
    let mut values: Vec<_> =
        values.map(|name| String::from_utf8_lossy(name).to_lowercase()).collect();
    values.sort_unstable();
    values
}
