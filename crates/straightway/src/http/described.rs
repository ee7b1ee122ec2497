//! Parses and validates an upload's metadata from its PUT headers, before the body is read.
use std::time::Duration;

use http::header::{CONTENT_RANGE, CONTENT_TYPE, HeaderMap};
use http::{HeaderName, StatusCode};

use super::digest::{self, AnnouncedDigests};
use super::problem::Problem;
use super::{cache_control, kept};
use crate::config::groups::RequestSettings;
use crate::objects::fields::StoredHeaders;

/// The request header that lists an uploaded object's tags, separated by commas.
const CACHE_TAG: HeaderName = HeaderName::from_static("cache-tag");

/// The metadata of an uploaded object, parsed from the headers of its PUT request.
#[derive(Debug)]
pub(super) struct UploadMetadata {
    pub(super) content_type: Option<String>,
    pub(super) ttl: Option<Duration>,
    pub(super) tags: Vec<String>,
    /// Additional headers to store with the object and return when it is read.
    pub(super) stored_headers: StoredHeaders,
    pub(super) expected_digests: AnnouncedDigests,
}

impl UploadMetadata {
    pub(super) fn from_headers(
        headers: &HeaderMap,
        settings: &RequestSettings,
    ) -> Result<Self, Problem> {
        // A PUT stores whole objects only (RFC 9110 §14.5).
        if headers.contains_key(CONTENT_RANGE) {
            return Err(bad_request("Content-Range has no meaning here; send the whole object"));
        }
        if kept::is_aws_chunked(headers) {
            let detail =
                "the content coding aws-chunked is not decoded here; send the object without it";
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
        }
        let expected_digests = AnnouncedDigests {
            sha256: digest::announced(headers).map_err(|error| bad_request(error.to_string()))?,
            md5: digest::announced_md5(headers).map_err(|error| bad_request(error.to_string()))?,
        };
        let ttl = cache_control::lifetime(headers);
        // Assume the worst case for the size check below: the `shared_second` flag takes space when set, and its real value is not known
        // until the object is stored.
        let list = kept::headers_to_store(headers, &settings.keep_headers);
        let stored_headers = StoredHeaders { headers: list, shared_second: true };
        // Refuse headers that are too long before the client sends the body.
        stored_headers.encode().map_err(|error| bad_request(error.to_string()))?;
        Ok(Self {
            content_type: content_type(headers)?,
            ttl: ttl.map_err(|error| bad_request(error.to_string()))?,
            tags: tags(headers)?,
            stored_headers,
            expected_digests,
        })
    }
}

fn content_type(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(value) = headers.get(CONTENT_TYPE) else { return Ok(None) };
    let text = value.to_str().map_err(|_| bad_request("Content-Type is not ASCII"))?;
    Ok(Some(text.to_owned()))
}

fn tags(headers: &HeaderMap) -> Result<Vec<String>, Problem> {
    let mut tags = Vec::new();
    for value in headers.get_all(CACHE_TAG) {
        let text = value.to_str().map_err(|_| bad_request("Cache-Tag is not ASCII"))?;
        tags.extend(
            text.split(',').map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned),
        );
    }
    Ok(tags)
}

pub(super) fn bad_request(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn tags_are_trimmed_and_collected_from_all_lines() {
        let mut headers = HeaderMap::new();
        headers.append(CACHE_TAG, HeaderValue::from_static(" a , b,"));
        headers.append(CACHE_TAG, HeaderValue::from_static("c"));
        assert_eq!(tags(&headers).unwrap_or_default(), ["a", "b", "c"]);
    }
}
