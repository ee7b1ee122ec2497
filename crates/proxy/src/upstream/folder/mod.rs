//! A folder as an origin: its files are the responses (RFC 9110 §8.8, §13, §14).
mod body;
mod open;
mod version;

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::header::{
    ACCEPT_RANGES, ALLOW, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG,
    IF_RANGE, LAST_MODIFIED, RANGE,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, request};
use straightway_caching::conditional::{self, Current};

pub(super) use body::FileBody;

use super::error::OriginError;
use crate::media_type;
use crate::ranges::{content_range, to_header_value, unsatisfied_range};
use crate::read_plan::ReadPlan;
use open::{OpenedFile, open};

/// Serves a request from the files in `folder`. Fails only if the folder cannot be read.
///
/// If `may_change` is true, files are sent with `no-cache`, so that they are revalidated on every use. Pass `false` if the operator has set
/// a cache lifetime.
pub(super) async fn serve(
    folder: &Path,
    head: &request::Parts,
    may_change: bool,
) -> Result<Response<FileBody>, OriginError> {
    let folder = folder.to_owned();
    let path = head.uri.path().to_owned();
    let method = head.method.clone();
    let mut headers = head.headers.clone();
    // If `Range` or `If-Range` is repeated, use only its first value.
    for name in [RANGE, IF_RANGE] {
        if let Some(first) = headers.remove(&name) {
            headers.insert(name, first);
        }
    }
    if method != Method::GET && method != Method::HEAD {
        let mut response =
            error_response(StatusCode::METHOD_NOT_ALLOWED, "Files can only be read.\n");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Ok(response);
    }
    let task = tokio::task::spawn_blocking(move || {
        if let Some(file) = open(&folder, &path)? {
            let mut result = respond(file, &method, &headers, SystemTime::now());
            if let Ok(response) = &mut result
                && may_change
            {
                let value = HeaderValue::from_static("no-cache");
                response.headers_mut().insert(CACHE_CONTROL, value);
            }
            return result;
        }
        let mut response =
            error_response(StatusCode::NOT_FOUND, "There is no file under this path.\n");
        if method == Method::HEAD {
            *response.body_mut() = FileBody::default();
        }
        Ok(response)
    });
    let result = task.await.map_err(|error| OriginError::Unreachable(error.into()))?;
    result.map_err(|error| OriginError::Unreachable(error.into()))
}

fn error_response(status: StatusCode, text: &'static str) -> Response<FileBody> {
    let mut response = Response::new(FileBody::from_text(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CONTENT_LENGTH, text.len().into());
    response
}

fn respond(
    OpenedFile { file, version, name }: OpenedFile,
    method: &Method,
    headers: &HeaderMap,
    now: SystemTime,
) -> std::io::Result<Response<FileBody>> {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let etag = version.etag(now);
    let to_millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let validators = Current { etag: etag.as_bytes(), last_modified_ms: to_millis(version.mtime) };
    let (status, range) =
        match ReadPlan::of(method, headers, validators, true, version.len, to_millis(now)) {
            // Answer a request for multiple ranges with the whole file, as RFC 9110 §14.2 allows.
            ReadPlan::Whole | ReadPlan::Multi(..) => (StatusCode::OK, 0..version.len),
            ReadPlan::Single(range) => (StatusCode::PARTIAL_CONTENT, range),
            ReadPlan::NotModified => (StatusCode::NOT_MODIFIED, 0..0),
            ReadPlan::PreconditionFailed => (StatusCode::PRECONDITION_FAILED, 0..0),
            ReadPlan::Unsatisfiable => (StatusCode::RANGE_NOT_SATISFIABLE, 0..0),
        };

    let mut response = Response::new(FileBody::default());
    *response.status_mut() = status;
    let response_headers = response.headers_mut();
    if status == StatusCode::RANGE_NOT_SATISFIABLE {
        response_headers.insert(CONTENT_RANGE, unsatisfied_range(version.len));
        response_headers.insert(CONTENT_LENGTH, 0.into());
        return Ok(response);
    }
    response_headers.insert(
        LAST_MODIFIED,
        to_header_value(conditional::format_date(validators.last_modified_ms)),
    );
    response_headers.insert(ETAG, to_header_value(etag));
    if status == StatusCode::NOT_MODIFIED || status == StatusCode::PRECONDITION_FAILED {
        return Ok(response);
    }
    if status == StatusCode::PARTIAL_CONTENT {
        response_headers.insert(CONTENT_RANGE, content_range(&range, version.len));
    }
    let media_type = media_type::from_file_name(&name).unwrap_or("application/octet-stream");
    response_headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response_headers.insert(CONTENT_LENGTH, (range.end - range.start).into());
    response_headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    if method == Method::GET {
        *response.body_mut() = FileBody::new(file, version, range)?;
    }
    Ok(response)
}
