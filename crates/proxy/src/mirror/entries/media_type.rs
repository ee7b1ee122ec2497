//! The media types that a mirror treats specially.
use http::HeaderMap;
use http::header::CONTENT_TYPE;

pub(crate) const HTML: &str = "text/html";
/// The `Accept` value with which the S3 listener takes a generated list as [`SortedFiles`](straightway_mirrors::SortedFiles), in the extensions of an empty response.
pub(crate) const ACCEPT_TABLE: &str = "application/vnd.straightway.table";

/// Returns `None` if the response states no media type.
pub(crate) fn is_html(headers: &HeaderMap) -> Option<bool> {
    let media_type = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()?;
    Some(media_type.trim().eq_ignore_ascii_case(HTML))
}
