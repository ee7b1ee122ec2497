//! [`ResponseVerdict`]: decides whether an origin's response preserves or removes the cached response.
use http::{Extensions, Method, StatusCode};
use straightway_caching::Failure;

use crate::request::{ProxyRequest, looks_signed};
use crate::upstream::{FromBackup, OriginError, StatusClass};

/// What happens to a cached response when the origin's reply does not validate it. The same rules apply to client requests, background
/// revalidation and slice fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseVerdict {
    /// The origin is failing. The cached response stays, and is served stale where caching rules allow.
    Outage(Failure),
    /// Access to the content was withdrawn. The cached response is removed at once, so that it cannot be served during a later outage.
    Withdrawn,
    /// The origin's new response supersedes the cached response, which is removed even if the new response cannot be stored.
    Superseded,
    /// The origin's response only concerns this particular request or its credentials, so the cached response stays.
    Unrelated,
}

impl ResponseVerdict {
    /// Decides how the origin's reply affects the cached response for `request`. `result` is the reply's status and extensions, or the
    /// error if the request failed.
    pub(crate) fn classify(
        request: &ProxyRequest,
        result: Result<(StatusCode, &Extensions), &OriginError>,
    ) -> Self {
        let (status, extensions) = match result {
            Ok(head) => head,
            // A service may revoke a user's access by no longer listing the file, or by redirecting to its login page.
            Err(OriginError::NotLinked(_) | OriginError::Forbidden(_)) if request.is_private() => {
                return Self::Withdrawn;
            }
            Err(_) => return Self::Outage(Failure::Unreachable),
        };
        let is_backup = || extensions.get::<FromBackup>().is_some();
        let has_credentials = || request.head().has_credentials();
        let is_head = request.method == Method::HEAD;
        match StatusClass::from_status(status) {
            StatusClass::Outage => Self::Outage(Failure::Status(status)),
            StatusClass::Missing if is_backup() => Self::Outage(Failure::Unreachable),
            StatusClass::Denied
                if status == StatusCode::FORBIDDEN
                    && is_backup()
                    && !request.is_private()
                    && !has_credentials() =>
            {
                Self::Outage(Failure::Unreachable)
            }
            _ if matches!(status.as_u16(), 304 | 412 | 416) => Self::Unrelated,
            // A mirror's cache keys include the credentials, so an error applies to the cached response. The exception is a body that
            // several URLs or users share.
            class if request.is_mirror_step() => match class {
                // A successful `HEAD` does not replace the cached response, because it has no body to serve in the next outage.
                StatusClass::Found if !is_head => Self::Superseded,
                _ if request.is_for_shared_body() => Self::Unrelated,
                StatusClass::Missing => Self::Superseded,
                StatusClass::Denied => Self::Withdrawn,
                _ => Self::Unrelated,
            },
            _ if may_be_about_signature(request, status) => Self::Unrelated,
            _ if !(is_head && status.is_success()) && has_credentials() => Self::Unrelated,
            _ => Self::Superseded,
        }
    }
}

/// Whether `status` means that the origin has deleted the content or blocked it for everyone. Kept (eviction-protected) responses are still
/// served in that case. Returns `false` if the origin may only have rejected this client's credentials or URL signature.
pub(crate) fn is_withdrawal(request: &ProxyRequest, status: StatusCode) -> bool {
    match StatusClass::from_status(status) {
        StatusClass::Missing => true,
        StatusClass::Denied => {
            !request.is_private()
                && !request.credentials_may_expire()
                && !request.target.path_and_query.query().is_some_and(looks_signed)
                && !may_be_about_signature(request, status)
        }
        _ => false,
    }
}

/// Whether `status` may mean that the origin rejected the signature in this client's URL. A route's `unkeyed_query` can exclude the
/// signature from the cache key, so other clients with the same key may still have valid signatures.
pub(crate) fn may_be_about_signature(request: &ProxyRequest, status: StatusCode) -> bool {
    !request.route.settings.unkeyed_query.is_empty()
        && !status.is_success()
        && StatusClass::from_status(status) != StatusClass::Missing
}
