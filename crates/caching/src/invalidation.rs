//! Which stored responses an unsafe request invalidates (RFC 9111 §4.4).
use http::Uri;
use http::header::{CONTENT_LOCATION, LOCATION};

use crate::reference::resolve_same_origin;
use crate::{RequestHead, ResponseHead};

/// The methods that are registered as safe, because they change nothing at the origin. Unknown
/// methods count as unsafe.
const SAFE_METHODS: [&str; 8] =
    ["GET", "HEAD", "OPTIONS", "TRACE", "QUERY", "PROPFIND", "REPORT", "SEARCH"];

/// Maximum number of `Location` values, and of `Content-Location` values, whose URIs are invalidated. A valid response has at most one of
/// each.
const MAX_LOCATIONS: usize = 8;

/// Returns the URIs to invalidate, with all their variants, after the origin has sent `response` for `request`.
///
/// The list is empty unless the method is unsafe and the status is 2xx or 3xx. It contains the request URI and any same-origin URIs in
/// `Location` and `Content-Location`. Remove the responses stored for these URIs, or mark them with
/// [`Stored::invalidated`](crate::Stored::invalidated). Fetches of these URIs that are in flight must not be stored either. To store the
/// response to a `POST`, invalidate first.
///
/// ```
/// use http::Uri;
/// use straightway_caching::invalidated_uris;
///
/// let request = http::Request::post("http://example.org/list").body(())?;
/// let response = http::Response::builder().status(201).header("location", "/list/7").body(())?;
/// let uris = invalidated_uris(&(&request).into(), &(&response).into());
/// assert_eq!(uris, ["http://example.org/list", "http://example.org/list/7"]);
/// # Ok::<(), http::Error>(())
/// ```
pub fn invalidated_uris(request: &RequestHead<'_>, response: &ResponseHead<'_>) -> Vec<Uri> {
    let succeeded = response.status.is_success() || response.status.is_redirection();
    if SAFE_METHODS.contains(&request.method().as_str()) || !succeeded {
        return Vec::new();
    }
    let mut uris = vec![request.target().clone()];
    for name in [LOCATION, CONTENT_LOCATION] {
        for value in response.headers.get_all(name).iter().take(MAX_LOCATIONS) {
            let uri = resolve_same_origin(request.target(), value.as_bytes());
            uris.extend(uri.filter(|uri| !uris.contains(uri)));
        }
    }
    uris
}

#[cfg(test)]
mod tests {
    use http::{Method, StatusCode};

    use super::*;
    use crate::tests::fields;

    #[test]
    fn successful_unsafe_requests_invalidate() {
        const TARGET: &str = "http://example.org/a/b?c";
        const LOCATIONS: &str =
            "Location: d\nContent-Location: http://other.example/a\nContent-Location: b?c";
        let both = &[TARGET, "http://example.org/a/d"][..];
        for (method, status, response, expected) in [
            ("PUT", 204, "", &[TARGET][..]),
            ("PUT", 204, LOCATIONS, both),
            ("POST", 303, LOCATIONS, both),
            ("PATCH", 200, "", &[TARGET]),
            ("DELETE", 200, "", &[TARGET]),
            ("UNKNOWN", 200, "", &[TARGET]),
            ("get", 200, "", &[TARGET]),
            ("DELETE", 404, LOCATIONS, &[]),
            ("POST", 500, LOCATIONS, &[]),
            ("GET", 200, LOCATIONS, &[]),
            ("OPTIONS", 200, "", &[]),
            ("QUERY", 200, LOCATIONS, &[]),
        ] {
            let method = Method::from_bytes(method.as_bytes()).expect("a method");
            let headers = fields("");
            let target = Uri::from_static(TARGET);
            let request = RequestHead::new(&method, &target, &headers);
            let status = StatusCode::from_u16(status).expect("a status");
            let response = ResponseHead { status, headers: &fields(response) };
            assert_eq!(invalidated_uris(&request, &response), expected, "{method} {status}");
        }
    }
}
