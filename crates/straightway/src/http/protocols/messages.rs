//! Helpers shared by the protocols: map a path to keys, read a short request body, and build a response from a document.
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};

use crate::http::body::Body;
use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::key::{self, KeyError};
use crate::http::problem::Problem;
use crate::http::request_body::RequestBody;

/// Returns the keys to try for `path`, in order: the literal key, then its normalized form ([`key::normalize`]) if that differs. The root
/// folder has the empty key.
pub(super) fn keys_of(path: &str) -> Result<Vec<String>, Problem> {
    match key::from_target(path, None) {
        Ok(key) => {
            let normalized_key = key::normalize(&key);
            Ok(std::iter::once(key.into_owned()).chain(normalized_key).collect())
        }
        Err(KeyError::Empty) => Ok(vec![String::new()]),
        Err(error) => Err(error.into()),
    }
}

/// Reads the whole request body into memory. Fails with 413 if it exceeds `max_bytes`.
pub(super) async fn read_body(
    exchange: &Exchange,
    body: RequestBody,
    max_bytes: usize,
) -> Result<Bytes, Problem> {
    exchange.set_phase(ExchangePhase::Receiving);
    let read = Limited::new(body, max_bytes).collect().await;
    exchange.set_phase(ExchangePhase::Handling);
    match read {
        Ok(read) => Ok(read.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => {
            let detail = format!("the body is longer than {max_bytes} bytes; send a shorter one");
            Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail))
        }
        Err(_) => Err(Problem::new(StatusCode::BAD_REQUEST, "the body broke off; send it again")),
    }
}

/// Builds a response with `document` as its body and `Cache-Control: no-store`.
pub(super) fn document_response(
    status: StatusCode,
    content_type: &'static str,
    document: impl Into<Bytes>,
) -> Response<Body> {
    let mut response = Response::new(Body::from(document.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
