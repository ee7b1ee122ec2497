//! Builds the responses without a body that a mirror gives to the cache.
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, ETAG};
use http::{HeaderValue, Response, StatusCode};

use crate::mirror::entries::fields;
use crate::request::mirrored::LENGTH_HEADER;
use crate::upstream::OriginBody;

/// Converts the origin's response head into a name entry (a bodiless response that points to a shared body). The file's length moves to the
/// `LENGTH_HEADER` header.
pub(super) fn to_name_entry(mut response: Response<OriginBody>) -> Response<OriginBody> {
    let is_found = response.status() == StatusCode::OK;
    let headers = response.headers_mut();
    let len = headers.insert(CONTENT_LENGTH, 0.into());
    if is_found {
        headers.extend(len.map(|len| (LENGTH_HEADER, len)));
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    }
    response.map(|_| OriginBody::empty())
}

/// Builds an empty response with `status` and `Cache-Control: no-store`.
pub(super) fn status_only_response(status: StatusCode) -> Response<OriginBody> {
    let mut response = Response::new(OriginBody::empty());
    *response.status_mut() = status;
    fields::forbid_storing(response.headers_mut());
    response
}

/// Builds a 304 that renews the stored response with `etag`.
pub(super) fn not_modified(etag: Option<HeaderValue>) -> Response<OriginBody> {
    let mut response = status_only_response(StatusCode::NOT_MODIFIED);
    *response.headers_mut() = etag.map(|etag| (ETAG, etag)).into_iter().collect();
    response
}
