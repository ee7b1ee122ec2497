//! The reasons against storing a response (RFC 9111 §3).
use http::StatusCode;
use http::header::AUTHORIZATION;
use thiserror::Error;

use crate::RequestHead;
use crate::directives::{DirectiveScope, ResponseDirectives};

/// Why a response may not be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NotStored {
    /// The request was neither `GET` nor a `POST` whose response answers later `GET` requests (RFC 9110 §9.3.3).
    #[error("the request method does not allow storing the response")]
    Method,
    /// The status code is never cached. 1xx and 304 are not complete responses, 412 and 416 apply only to this request, and RFC 6585 §3 to
    /// §6 forbids storing 428, 429, 431 and 511.
    #[error("a response with this status code is valid only for this request")]
    Status,
    /// The response has `must-understand`, and the status code is not known (RFC 9111 §5.2.2.3).
    #[error("the response has must-understand and an unknown status code")]
    NotUnderstood,
    /// The request has `no-store` (RFC 9111 §5.2.1.5).
    #[error("the request has no-store")]
    RequestNoStore,
    /// The response has `no-store` (RFC 9111 §5.2.2.5).
    #[error("the response has no-store")]
    NoStore,
    /// The response has `private` (RFC 9111 §5.2.2.7).
    #[error("the response is private")]
    Private,
    /// The request has `Authorization`, and the response does not allow others to share it (RFC 9111 §3.5).
    #[error("the request has Authorization; public in the response would allow storing")]
    Authorization,
    /// The response has `Vary: *`, so it matches no other request (RFC 9111 §4.1). An invalid header name in `Vary`, or more than 32 names,
    /// counts as `*`.
    #[error("the response varies by more than header fields")]
    Varies,
    /// The response has neither an explicit lifetime nor `public`, and its status code is not cacheable by default.
    #[error(
        "the response does not say how long it is fresh, and its status code does not allow a guess"
    )]
    NotExplicit,
    /// The response is a 206 that cannot be combined with other ranges (RFC 9111 §3.4). This applies if the request had `If-Range`, or if
    /// the response is multipart. It also applies if the response lacks a valid `Content-Range` or a [strong
    /// validator](crate::Stored::has_safe_validator).
    #[error("the partial response cannot be combined with others")]
    Part,
    /// The response must be validated before its first use, and has no validator.
    #[error("the response must be validated before each use, and has no validator")]
    Useless,
    /// The request has [credentials](RequestHead::has_credentials), so the response may be specific to one user, and the response is not
    /// marked as shareable. Normally, an explicit or configured lifetime marks it as shareable. If the response is never fresh, only
    /// `public` or `s-maxage` does.
    #[error("the request has credentials; a lifetime in the response would allow storing")]
    Credentials,
    /// The body is a live stream of events, which must not be replayed to a later client.
    #[error("the response is a stream")]
    Stream,
}

/// Returns why the request or the response's directives forbid storing any of the response, or `None` if they do not.
pub(crate) fn refusal_for_request(
    request: &RequestHead<'_>,
    status: StatusCode,
    directives: &ResponseDirectives,
) -> Option<NotStored> {
    let is_shared =
        directives.public || directives.must_revalidate || directives.s_maxage.is_some();
    if let Some(reason) = refusal_by_directives(status, directives) {
        Some(reason)
    } else if request.directives().no_store {
        Some(NotStored::RequestNoStore)
    } else if request.forwards_header(&AUTHORIZATION) && !is_shared {
        Some(NotStored::Authorization)
    } else {
        None
    }
}

/// Returns why the response's directives forbid storing it, or `None` if they do not.
pub(crate) fn refusal_by_directives(
    status: StatusCode,
    directives: &ResponseDirectives,
) -> Option<NotStored> {
    if directives.must_understand && !is_understood(status) {
        Some(NotStored::NotUnderstood)
    } else if directives.no_store && !directives.must_understand {
        Some(NotStored::NoStore)
    } else if directives.private == DirectiveScope::Everything {
        Some(NotStored::Private)
    } else {
        None
    }
}

/// Whether this crate implements the caching rules for `status`, as `must-understand` requires. True for the status codes of RFC 9110 §15.
fn is_understood(status: StatusCode) -> bool {
    matches!(status.as_u16(), 200..=206 | 300..=305 | 307 | 308 | 400..=417 | 421 | 422 | 426 | 500..=505)
}
