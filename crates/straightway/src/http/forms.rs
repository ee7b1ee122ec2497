//! Recognises the forms by which packages are uploaded.
use http::header::CONTENT_TYPE;
use http::request::Parts;
use straightway_mirrors::Family;
use straightway_mirrors::package::UploadReader;
use straightway_proxy::Route;

pub(super) fn takes_forms(route: &Route) -> bool {
    route.family().and_then(Family::uploads).is_some_and(UploadReader::takes_forms)
}

pub(super) fn is_multipart(parts: &Parts) -> bool {
    content_type(parts).to_ascii_lowercase().starts_with("multipart/")
}

pub(super) fn content_type(parts: &Parts) -> &str {
    parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
