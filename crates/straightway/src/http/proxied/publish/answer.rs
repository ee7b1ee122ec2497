//! The answers to uploads, in the forms that package managers print.
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::ext::ReasonPhrase;
use serde_json::Value;
use straightway_mirrors::package::PackageError;
use straightway_proxy::Route;

use crate::http::body::Body;
use crate::http::problem::Problem;

/// Maximum length of a reason phrase, because reverse proxies limit the size of a response's head.
const MAX_REASON_CHARS: usize = 512;

pub(super) fn published() -> Response<Body> {
    let mut response =
        Response::new(Body::from(Bytes::from_static(br#"{"ok":true,"success":true}"#)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Repeats the message in the field `error`, which npm and Yarn print, and for a form in the reason phrase, which twine prints.
pub(super) fn refused(problem: Problem, is_form: bool) -> Response<Body> {
    let detail = problem.clone().into_detail();
    let printable = |char: char| if matches!(char, ' '..='~') { char } else { '?' };
    let reason: String = detail.chars().take(MAX_REASON_CHARS).map(printable).collect();
    let mut response = problem.into_response::<Bytes>().map(|document| {
        let mut document: Value = serde_json::from_slice(&document).unwrap_or_default();
        document["error"] = detail.into();
        Body::from(Bytes::from(document.to_string()))
    });
    if is_form && let Ok(reason) = ReasonPhrase::try_from(reason) {
        response.extensions_mut().insert(reason);
    }
    response
}

/// Refuses `npm unpublish`, `npm owner` and the like.
pub(super) fn unchangeable(route: &Route, name: &str) -> Problem {
    let kind = route.preset().map_or("", |preset| preset.about().name);
    let detail = format!(
        "{name} is an own package of this mirror, which {kind} can only publish, tag, deprecate and read; publish a new version, or remove one with straightway rm {kind}:{name}@VERSION"
    );
    Problem::new(StatusCode::FORBIDDEN, detail)
}

impl From<PackageError> for Problem {
    fn from(error: PackageError) -> Self {
        let PackageError::Io(cause) = error else {
            return Self::new(StatusCode::BAD_REQUEST, error.to_string());
        };
        let detail = format!(
            "the upload cannot wait in the node's data directory ({}); make room on that disk or check it",
            cause.kind()
        );
        Self::new(StatusCode::INSUFFICIENT_STORAGE, detail)
    }
}
