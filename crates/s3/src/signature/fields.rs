//! The value of a header as it is signed.
use http::HeaderMap;

/// Returns all values of the header `name`, trimmed and joined by commas. Returns `None` if the header is missing or not ASCII.
pub(super) fn join_header_values(headers: &HeaderMap, name: &str) -> Option<String> {
    let lines = headers.get_all(name).iter().map(|line| line.to_str().ok().map(str::trim));
    let lines: Vec<&str> = lines.collect::<Option<_>>()?;
    (!lines.is_empty()).then(|| lines.join(","))
}
