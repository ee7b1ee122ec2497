//! Serves kept (eviction-protected) responses of any age when the origin fails or has removed the content.
use std::hash::Hash;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::StatusCode;
use http::header::HeaderMap;
use straightway_caching::{CacheStatus, Failure, Forward, Stored};
use straightway_mirrors::{FreshnessClass, HubRequest, StorageForm};

use crate::cache::response::{CacheResult, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::origin::verdict::{ResponseVerdict, is_withdrawal};
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::shared::sharing::{CachedResponse, Grant};
use crate::upstream::{FromBackup, StatusClass};

/// The warning for a kept file that the service has replaced.
pub(crate) const REPUBLISHED: &str = "the service has changed a kept file; the node stores no other bytes for it until its keep ends or you remove it";

impl HttpCache {
    /// Whether `request` is for a kept file whose bytes the service must not replace, or for the name entry that leads to a kept
    /// blob. The blob itself needs no such care, because its key is its digest.
    pub(crate) fn is_fixed(&self, request: &ProxyRequest) -> bool {
        let Some(step) = &request.mirror_request else { return false };
        if step.resource().digest.is_some() {
            return step.form() == StorageForm::Blob
                && matches!(step.step, MirrorStep::Name)
                && self.store.is_kept_anywhere(request.key());
        }
        step.form() == StorageForm::File
            && step.class() == FreshnessClass::Immutable
            && !request.is_for_shared_body()
            && self.store.is_kept_anywhere(request.key())
            && self.record_source().is_some_and(|source| source.is_held(request.key()))
    }

    /// Logs [`REPUBLISHED`] once per URL, and keeps `warm` from taking the change for an outage.
    pub(crate) fn warn_republished(&self, request: &ProxyRequest) {
        self.origins.hidden_failures.note_withdrawal(request);
        let url = request.logged_url();
        if self.is_first_warning(&(REPUBLISHED, &url)) {
            tracing::warn!(%url, "{REPUBLISHED}");
        }
    }

    /// Whether the origin's response says that kept (eviction-protected) content was removed. That is treated as an outage, so `stale` is
    /// still served.
    pub(super) fn withdraws_kept(
        &self,
        request: &ProxyRequest,
        stale: &CachedResponse,
        (status, headers): (StatusCode, &HeaderMap),
    ) -> bool {
        let is_withdrawn = is_withdrawal(request, status)
            && self.is_kept(request, stale)
            && !(HubRequest::is_absent(status, headers)
                && self.is_kept_by_commit(request, &stale.head));
        if is_withdrawn {
            self.warn_withdrawn(request, status);
        }
        is_withdrawn
    }

    /// Remembers for [`Self::take_disappearance`] that a kept response stands in for a 404 or 410.
    pub(super) fn note_disappearance(&self, request: &ProxyRequest) {
        self.withdrawal_warnings.lock().insert((StatusCode::GONE, request.key()), ());
    }

    /// Whether the kept response at `key` has stood in for a 404 or 410 since the last call.
    pub(crate) fn take_disappearance(&self, key: &str) -> bool {
        self.withdrawal_warnings.lock().remove((StatusCode::GONE, key)).is_some()
    }

    /// Whether `stale` stays cached when the origin sends an uncacheable response, such as a captive portal page. Only kept
    /// (eviction-protected) content stays, with one exception. If the origin now forbids caching (`is_forbidden`), the client may have lost
    /// access, so content that is private to its credentials is removed.
    pub(super) fn should_retain_stale(
        &self,
        request: &ProxyRequest,
        stale: &CachedResponse,
        is_forbidden: bool,
    ) -> bool {
        !(is_forbidden && request.is_private()) && self.is_kept(request, stale)
    }

    /// Returns permission to serve `stale` during an origin outage, if allowed. Staleness limits do not apply to kept (eviction-protected)
    /// responses.
    pub(crate) fn grant_in_outage(
        &self,
        request: &ProxyRequest,
        stale: &CachedResponse,
        failure: Failure,
    ) -> Option<Grant> {
        Grant::on_error(stale, request, failure)
            .or_else(|| self.is_kept(request, stale).then(|| Grant::for_kept(stale, request))?)
    }

    /// If `origin_result` shows that the origin failed or removed the content, tries to serve another member's stored copy. Otherwise
    /// returns `origin_result`.
    pub(super) fn fall_back_to_holders<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
        origin_result: Result<ProxyResponse, ProxyError>,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            let is_failure = match &origin_result {
                Ok(ProxyResponse { head, .. }) => {
                    StatusClass::from_status(head.status()) == StatusClass::Outage
                        || is_withdrawal(request, head.status())
                            && !HubRequest::is_absent(head.status(), head.headers())
                }
                Err(ProxyError::Origin(error) | ProxyError::Unconfirmed(error)) => {
                    ResponseVerdict::classify(request, Err(error)) != ResponseVerdict::Withdrawn
                }
                Err(ProxyError::NotStored | ProxyError::NoMajority) => true,
            };
            if !is_failure
                || request.client.is_member
                || request.stripe_role.is_slice()
                || !self.bodies.may_ask_holders(request)
            {
                return origin_result;
            }
            let pending_response = self.origins.ask_holders(
                request,
                request.method.clone(),
                request.forwarded_headers(),
            );
            let Some(holder_response) = pending_response.await else { return origin_result };
            if let Ok(ProxyResponse { head, .. }) = origin_result
                && is_withdrawal(request, head.status())
                && head.extensions().get::<FromBackup>().is_none()
            {
                self.note_withdrawal(request, head.status());
            }
            let result = CacheResult::new(
                CacheStatus::forwarded(Forward::UriMiss),
                ProxyCacheOutcome::Stale,
                Reason::OriginError,
            );
            Ok(ProxyResponse::pass_through(&self.bodies, request, holder_response, result))
        })
    }

    /// Tells `warm` and the package pages that the cause of a stand-in is a withdrawal, and not an outage.
    fn note_withdrawal(&self, request: &ProxyRequest, status: StatusCode) {
        self.origins.hidden_failures.note_withdrawal(request);
        if matches!(status, StatusCode::NOT_FOUND | StatusCode::GONE) {
            self.note_disappearance(request);
        }
    }

    /// Notes that the origin has removed kept content, and warns once per model or image, or once per URL for other content.
    pub(crate) fn warn_withdrawn(&self, request: &ProxyRequest, status: StatusCode) {
        self.note_withdrawal(request, status);
        let url = request.logged_url();
        let subject = request.preset().zip(request.mirror_request.as_ref()).and_then(
            |(preset, mirror_request)| {
                Some((
                    &request.route.settings.path,
                    preset.subject(&mirror_request.located.place)?.repository,
                ))
            },
        );
        if self.is_first_warning(&subject.ok_or(&url)) {
            tracing::warn!(
                %url,
                status = status.as_u16(),
                "the origin has withdrawn kept content; the node serves it until its keep ends"
            );
        }
    }

    fn is_first_warning(&self, key: &impl Hash) -> bool {
        let table = self.withdrawal_warnings.lock();
        let is_first = table.get(key).is_none();
        table.insert(key, ());
        is_first
    }

    fn is_kept(&self, request: &ProxyRequest, stale: &CachedResponse) -> bool {
        stale.head.status().as_u16() < 400 && self.store.is_kept_anywhere(request.key())
    }

    /// Whether a file that was requested by branch name is also kept (protected from eviction) under the URL of its commit. This matters
    /// when a newer commit deletes the file from the branch. The branch's URL must then stop serving the stale copy, or clients would mix
    /// files from two commits.
    fn is_kept_by_commit(&self, request: &ProxyRequest, head: &Stored) -> bool {
        let locate_by_commit = || {
            let located = &request.mirror_request.as_ref()?.located;
            let path = request.preset()?.versioned_path(&located.place.path, head.headers())?;
            request.route.relocate(located, path)
        };
        locate_by_commit().is_some_and(|located| self.store.is_kept_anywhere(&located.target.key))
    }
}
