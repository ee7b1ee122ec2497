//! Borrowed views of request and response heads.
use http::{HeaderMap, Method, StatusCode, Uri, request, response};

use crate::RequestDirectives;

/// The method, URI and headers of a client's request. Call [`remove_hop_by_hop`](crate::remove_hop_by_hop) on the headers first.
///
/// Skipping that call allows cache poisoning. A header listed in `Connection` never reaches the origin, but the response would be stored as
/// the variant for requests that have this header.
///
/// Construction scans all header names, so create one `RequestHead` per request and reuse it.
///
/// ```
/// use straightway_caching::RequestHead;
///
/// let request = http::Request::get("http://example.org/a").body(())?;
/// assert_eq!(RequestHead::from(&request).target().path(), "/a");
/// # Ok::<(), http::Error>(())
/// ```
#[derive(Debug, Clone, Copy)]
pub struct RequestHead<'a> {
    method: &'a Method,
    target: &'a Uri,
    headers: &'a HeaderMap,
    sent: &'a HeaderMap,
    pub(crate) has: PresentHeaders,
}

/// Records which cache-related headers a request has. Most requests have none, so a cache hit can skip the header lookups.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each stands for a field of its own")]
pub(crate) struct PresentHeaders {
    pub(crate) cache_control: bool,
    /// Whether the request has `If-Match` or `If-Unmodified-Since`.
    pub(crate) condition_of_origin: bool,
    /// Whether the request has `If-None-Match` or `If-Modified-Since`.
    pub(crate) condition: bool,
    pub(crate) range: bool,
    pub(crate) if_range: bool,
}

impl<'a> RequestHead<'a> {
    /// Creates a request head from its method, target URI and headers.
    ///
    /// `target` (RFC 9110 §7.1) is used only for invalidation and for storing `POST` responses. If `target` has no scheme and host, every
    /// absolute URI in a response is treated as cross-origin.
    pub fn new(method: &'a Method, target: &'a Uri, headers: &'a HeaderMap) -> Self {
        let mut has = PresentHeaders::default();
        for name in headers.keys() {
            match name.as_str() {
                "cache-control" => has.cache_control = true,
                "if-match" | "if-unmodified-since" => has.condition_of_origin = true,
                "if-none-match" | "if-modified-since" => has.condition = true,
                "range" => has.range = true,
                "if-range" => has.if_range = true,
                _ => {}
            }
        }
        Self { method, target, headers, sent: headers, has }
    }

    /// Sets the headers actually sent to the origin, for a cache that rewrites the client's headers. `Vary` and credential checks use
    /// `sent`. Directives, preconditions and ranges still come from the client's headers.
    #[must_use]
    pub fn sent_as(self, sent: &'a HeaderMap) -> Self {
        Self { sent, ..self }
    }

    pub(crate) fn sent(&self) -> &'a HeaderMap {
        self.sent
    }

    /// The request's HTTP method.
    pub fn method(&self) -> &'a Method {
        self.method
    }

    /// The target URI.
    pub fn target(&self) -> &'a Uri {
        self.target
    }

    pub(crate) fn directives(&self) -> RequestDirectives {
        if self.has.cache_control {
            RequestDirectives::of(self.headers)
        } else {
            RequestDirectives::default()
        }
    }

    /// The header fields.
    pub fn headers(&self) -> &'a HeaderMap {
        self.headers
    }
}

impl<'a, B> From<&'a http::Request<B>> for RequestHead<'a> {
    fn from(request: &'a http::Request<B>) -> Self {
        Self::new(request.method(), request.uri(), request.headers())
    }
}

impl<'a> From<&'a request::Parts> for RequestHead<'a> {
    fn from(parts: &'a request::Parts) -> Self {
        Self::new(&parts.method, &parts.uri, &parts.headers)
    }
}

/// The head of a response, as the origin sent it.
#[derive(Debug, Clone, Copy)]
pub struct ResponseHead<'a> {
    /// The status code.
    pub status: StatusCode,
    /// The header fields.
    pub headers: &'a HeaderMap,
}

impl<'a, B> From<&'a http::Response<B>> for ResponseHead<'a> {
    fn from(response: &'a http::Response<B>) -> Self {
        Self { status: response.status(), headers: response.headers() }
    }
}

impl<'a> From<&'a response::Parts> for ResponseHead<'a> {
    fn from(parts: &'a response::Parts) -> Self {
        Self { status: parts.status, headers: &parts.headers }
    }
}
