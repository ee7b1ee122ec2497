//! Finds out whether a resource that was fetched with credentials is public.
//!
//! The node repeats the request without credentials, and stores that response as for an anonymous client. Only the files of a hub need no
//! request of their own, once their repository is proved public (`hub/permit.rs`).
use futures_util::StreamExt as _;
use http::header::{AGE, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, ETAG};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{FreshnessClass, HubRequest, Sha256, StorageForm};

use super::{PrefetchJob, store_name};
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MAX_PREFETCH_BYTES, NodePath, ReadFailure, path_of, read_body};
use crate::mirror::hub::HubAccess;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::mirrored::{MirrorStep, parse_header};

impl PrefetchJob {
    /// Stores the name entry of a hub's file for anonymous clients too, if they may read its commit. Returns whether they may.
    pub(super) async fn share_if_public_repository(&self) -> bool {
        let Some(request) = &self.hub_request else { return false };
        let public = HubAccess { reader: self.reader(), request }.anonymous();
        let Some(proved_ms) = public.permit(&self.headers, self.reader()).await else {
            return false;
        };
        let path = path_of(&self.request, &self.mirror_request);
        if !self.is_stored_publicly(&path).await {
            let asked_ms =
                public.validity().asked_ms(parse_header(&self.headers, &AGE).unwrap_or(0));
            let name = public.derive_name(
                self.headers.clone(),
                &self.mirror_request,
                asked_ms.min(proved_ms),
            );
            let replace =
                HeaderMap::from_iter([(CACHE_CONTROL, HeaderValue::from_static("no-cache"))]);
            store_name(*public.reader, path, name, replace).await;
        }
        true
    }

    /// Returns whether the resource can be fetched without credentials. If so, also caches it for anonymous clients. If the service refuses
    /// the anonymous request, the whole repository counts as private for `ttl`, and is not probed again in that time.
    pub(super) async fn is_public(&self) -> bool {
        let prefetches = &self.prefetcher.attempts;
        let form = self.mirror_request.form();
        let private_repo_key = ("closed", self.repository_key());
        let path = path_of(&self.request, &self.mirror_request);
        // Skip client errors for blobs. A hub's file list already shows which files are absent, and registry clients do not expect a 404.
        let should_skip = form == StorageForm::Blob && self.status.is_client_error()
            || parse_header(&self.headers, &CONTENT_LENGTH) > Some(MAX_PREFETCH_BYTES);
        if should_skip || prefetches.has_failed(&private_repo_key) {
            return false;
        }
        let is_immutable = self.mirror_request.class() == FreshnessClass::Immutable;
        if is_immutable && self.is_stored_publicly(&path).await {
            return true;
        }
        let mut is_first = false;
        let first_probe = async {
            is_first = true;
            (self.probe_anonymously(&path).await, self.lifetime())
        };
        let probe_key = ("open", self.repository_key(), matches!(form, StorageForm::Document(_)));
        let is_public = prefetches.run_once(probe_key, Box::pin(first_probe)).await
            && (is_first
                || self.is_stored_publicly(&path).await
                || self.probe_anonymously(&path).await);
        if !is_public {
            prefetches.record_failure(&private_repo_key, self.lifetime());
        }
        is_public
    }

    async fn is_stored_publicly(&self, path: &NodePath) -> bool {
        let stored =
            self.reader().anonymous().get_stored(path, self.mirror_request.step.clone()).await;
        stored.is_some_and(|stored| {
            let headers = stored.head.headers();
            self.has_status_of(&stored)
                && (self.status.is_client_error() || self.has_etag_of(headers))
                && HubRequest::commit_of(headers) == HubRequest::commit_of(&self.headers)
        })
    }

    /// Repeats the request without credentials, and returns whether the service gives a cacheable response with the same status. An HTML
    /// page must also have the same `ETag` or content, because it could be a login page.
    async fn probe_anonymously(&self, path: &NodePath) -> bool {
        let anonymous_reader = self.reader().anonymous();
        let step = &self.mirror_request.step;
        let was_stored = anonymous_reader.get_stored(path, step.clone()).await.is_some();
        let Some(response) = anonymous_reader
            .fetch(path, step.clone())
            .await
            .ok_or_log("a path of a mirror cannot be fetched")
        else {
            return false;
        };
        let headers = response.head.headers();
        let is_equivalent = self.has_status_of(&response)
            && response.result.served != ProxyCacheOutcome::Stale
            && !ResponseDirectives::of(headers, &[]).no_store;
        let is_html = headers
            .get(CONTENT_TYPE)
            .is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
        let may_be_login_page =
            is_html && response.head.status().is_success() && !self.has_etag_of(headers);
        if matches!(step, MirrorStep::Name) || !is_equivalent && !may_be_login_page {
            return is_equivalent;
        }
        if !may_be_login_page {
            return await_body(response)
                .await
                .ok_or_log("an anonymous response cannot be read")
                .is_some();
        }
        let body_digest = digest_of(response).await.ok_or_log("an anonymous page cannot be read");
        // Compare the page with the authenticated copy, because only the content distinguishes an index from a login page. A stored login
        // page would be served to other users in place of their index during an outage.
        let is_index = match self.reader().get_stored(path, MirrorStep::Whole).await {
            Some(response) => {
                body_digest.is_some()
                    && digest_of(response).await.ok_or_log("a stored page cannot be read")
                        == body_digest
            }
            None => false,
        };
        if !is_index && !was_stored {
            let request =
                anonymous_reader.request(path, MirrorStep::Whole, Method::GET, HeaderMap::new());
            self.prefetcher.entries.cache.invalidate(request.key()).await;
        }
        is_equivalent && is_index
    }

    fn has_status_of(&self, other: &ProxyResponse) -> bool {
        let is_not_modified = self.status == StatusCode::NOT_MODIFIED;
        other.head.status() == if is_not_modified { StatusCode::OK } else { self.status }
    }

    fn has_etag_of(&self, other_headers: &HeaderMap) -> bool {
        self.headers.get(ETAG).is_some_and(|etag| other_headers.get(ETAG) == Some(etag))
    }
}

/// Returns the SHA-256 of a page's text. Equal texts may be stored as different compressed bytes.
async fn digest_of(response: ProxyResponse) -> Result<[u8; 32], ReadFailure> {
    let mut hasher = Sha256::new();
    read_body(response, MAX_PREFETCH_BYTES, |bytes| hasher.update(bytes)).await?;
    Ok(hasher.finalize())
}

/// Waits for the end of a body, without decoding it. Fails if it exceeds `MAX_PREFETCH_BYTES`.
async fn await_body(response: ProxyResponse) -> Result<(), ReadFailure> {
    if response.result.served == ProxyCacheOutcome::Revalidated {
        return Ok(());
    }
    let mut body = response.body.into_delivery();
    let mut remaining = MAX_PREFETCH_BYTES;
    if parse_header(response.head.headers(), &CONTENT_LENGTH) > Some(remaining) {
        return Err(ReadFailure::TooLong);
    }
    while let Some(body) = &mut body
        && let Some(bytes) = body.next().await.transpose()?
    {
        remaining = remaining.checked_sub(bytes.len()).ok_or(ReadFailure::TooLong)?;
    }
    Ok(())
}
