//! Fetches a name entry with the `GET` that also brings its [body](crate::mirror::entries::EarlyBodies).
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method};
use straightway_mirrors::{FreshnessClass, StorageForm};
use tokio::sync::OwnedMutexGuard;

use super::EntryFetch;
use crate::mirror::entries::{EarlyBody, keys};
use crate::mirror::service_calls::{OpenedLink, RequestDestination, ServiceCall};
use crate::request::mirrored::{MirrorRequest, MirrorStep, SharedBodyId};
use crate::shared::collapse::hints::UrlHint;
use crate::upstream::{FollowedResponse, OriginError, into_head_response};

/// The right to fetch an announced body, and the open response once it has arrived.
pub(super) struct EarlyDownload {
    body: OwnedMutexGuard<EarlyBody>,
    purge_count: u64,
    response: Option<Box<FollowedResponse>>,
}

impl EntryFetch<'_> {
    /// Reserves the download, if this request is for a name entry whose body is missing and announced.
    pub(super) async fn claim_download(&self) -> Option<EarlyDownload> {
        if !matches!(self.mirror_request.step, MirrorStep::Name) {
            return None;
        }
        let requested = self.as_requested();
        let body = self.entries.early_bodies.claim(requested)?;
        if requested.form() == StorageForm::File || self.hub_request.is_some() {
            if Box::pin(self.may_have_file()).await {
                return None;
            }
            self.entries.hints.insert(requested.key(), UrlHint::Downloaded);
        }
        Some(EarlyDownload { body, purge_count: self.purge_count(), response: None })
    }

    /// Grows with each purge. The in-flight table learns of a soft one only after it has been saved, so that counts by itself too.
    pub(super) fn purge_count(&self) -> u64 {
        self.entries.in_flight.purge_count() + self.entries.store.soft_purges.update_count()
    }

    /// The request as the cache has made it. The file of a hub's branch is fetched at a commit instead.
    fn as_requested(&self) -> &MirrorRequest {
        self.request.mirror_request.as_deref().unwrap_or(self.mirror_request)
    }

    /// Whether the cache has any entry for the file's URL. The key of its body is unknown until the service has answered.
    async fn may_have_file(&self) -> bool {
        let located = &self.as_requested().located;
        let store = &self.entries.store;
        let spelled_url = located.client_spelling.as_ref().map(|target| &target.key);
        for url in std::iter::once(&located.target.key).chain(spelled_url) {
            if self.entries.hints.has(url, UrlHint::Downloaded)
                || self.entries.in_flight.contains(url)
                || store.may_contain(url)
                || store.may_contain(self.request.key())
                || !store.sorted_keys(&format!("{url}#"), 1).await.is_empty()
            {
                return true;
            }
        }
        false
    }

    /// Fetches a name entry's headers with a `GET`, and leaves the open response in `early_download`.
    pub(super) async fn probe_by_download(
        &self,
        call: &ServiceCall<'_>,
        destination: &RequestDestination,
        request_headers: &HeaderMap,
        early_download: &mut EarlyDownload,
    ) -> Result<FollowedResponse, OriginError> {
        let mut download = if self.hub_request.is_some() {
            // Only the hub's redirect tells whether the file is a blob that the node has.
            let mut opening_call = ServiceCall::new(self.calls, self.request, self.mirror_request);
            opening_call.opens_link = true;
            let mut followed = opening_call.probe(destination, request_headers.clone()).await?;
            if followed.response.extensions_mut().remove::<OpenedLink>().is_none() {
                return Ok(followed);
            }
            followed
        } else {
            call.exchange(destination, &Method::GET, request_headers.clone()).await?
        };
        match download.response.status().as_u16() {
            200 => {}
            // The storage may demand ranges for a large file.
            ..=400 | 413 | 416 => return call.probe(destination, request_headers.clone()).await,
            _ => {
                download.response = into_head_response(download.response).await;
                return Ok(download);
            }
        }
        let mut head = download.to_head();
        // A registry may say more about a layer than its storage does.
        let is_layer =
            self.mirror_request.form() == StorageForm::Blob && self.hub_request.is_none();
        if is_layer && !self.identifies_body(&head)
            || !head.response.headers().contains_key(CONTENT_LENGTH)
        {
            head = call.probe(destination, request_headers.clone()).await?;
        }
        early_download.response = Some(Box::new(download));
        Ok(head)
    }

    /// Offers the open response to the cache entry in which this login would have stored it. So it gains no further reader.
    pub(super) fn hand_over(&self, mut early_download: EarlyDownload, name_headers: &HeaderMap) {
        let Some(response) = early_download.response else { return };
        let step =
            SharedBodyId::from_headers(name_headers).map_or(MirrorStep::Whole, MirrorStep::Body);
        let body_request = MirrorRequest { step, ..self.as_requested().clone() };
        let cache_key = keys::key(self.entries, self.request, &body_request);
        let is_mutable = matches!(body_request.step, MirrorStep::Whole)
            && body_request.class() == FreshnessClass::Revalidate;
        let purge_count = is_mutable.then_some(early_download.purge_count);
        *early_download.body = EarlyBody::Open { cache_key, purge_count, response };
    }
}
