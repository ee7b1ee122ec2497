//! Tells a web page from other responses by its media type.
use http::HeaderMap;
use http::header::CONTENT_TYPE;

pub(super) const HTML: &str = "text/html";

/// Returns `None` if the response states no media type.
pub(super) fn is_html(headers: &HeaderMap) -> Option<bool> {
    let media_type = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()?;
    Some(media_type.trim().eq_ignore_ascii_case(HTML))
}
