//! Sends the cache's requests to a mirrored service, and normalizes the responses so that ordinary HTTP caching rules apply.
mod bodiless;
mod bucket_denial;
mod digest;
mod early_download;

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, RANGE,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use straightway_caching::resolve_reference;
use straightway_mirrors::{HubRequest, Preset, StorageForm};

use self::bodiless::{not_modified, status_only_response, to_name_entry};
use self::digest::PendingLookup;
use self::early_download::EarlyDownload;
use super::document;
use super::kept_guard::KeptGuard;
use crate::mirror::entries::{MirrorEntries, MirrorReader, fields, previous_version};
use crate::mirror::hub::{Hub, HubAccess, HubReader};
use crate::mirror::image::fetch_moved_tag;
use crate::mirror::package::PackageIndexes;
use crate::mirror::service_calls::{
    IndexReadError, RequestDestination, ServiceCall, ServiceClient, renamed,
};
use crate::request::mirrored::{DIGEST_HEADER, MirrorRequest, MirrorStep, SharedBodyId};
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest};
use crate::route::PRESENT_NAME_HEADER;
use crate::upstream::refusal::{DENIAL_STATUS, refusal_in, refusal_response};
use crate::upstream::{FollowedResponse, OriginBody, OriginError, StatusClass, drain};

pub(crate) type OriginResult = Result<Response<OriginBody>, OriginError>;

/// One request from the cache to a mirror's service.
#[derive(Clone, Copy)]
pub(super) struct EntryFetch<'a> {
    pub(super) entries: &'a Arc<MirrorEntries>,
    pub(super) calls: &'a ServiceClient,
    pub(super) hub: &'a Hub,
    pub(super) indexes: &'a PackageIndexes,
    pub(super) request: &'a ProxyRequest,
    pub(super) mirror_request: &'a MirrorRequest,
    pub(super) preset: &'static dyn Preset,
    pub(super) hub_request: Option<&'a HubRequest>,
}

impl<'a> EntryFetch<'a> {
    pub(super) fn reader(&self) -> HubReader<'a> {
        self.hub.reader(MirrorReader::for_step(self.entries, self.request, self.mirror_request))
    }

    fn kept_guard(&self) -> KeptGuard<'a> {
        let Self { request, mirror_request, hub_request, .. } = *self;
        KeptGuard { reader: self.reader(), request, mirror_request, hub_request }
    }

    pub(super) fn hub_access(&self) -> Option<HubAccess<'a>> {
        Some(HubAccess { reader: self.reader(), request: self.hub_request? })
    }

    pub(super) async fn fetch_and_normalize(
        &self,
        method: Method,
        mut request_headers: HeaderMap,
    ) -> Result<Response<OriginBody>, IndexReadError> {
        let step = &self.mirror_request.step;
        let resource = self.mirror_request.resource();
        let request_etag = request_headers.get(IF_NONE_MATCH).cloned();
        if matches!(step, MirrorStep::Body(name) if request_etag.as_ref() == Some(&name.etag)) {
            return Ok(not_modified(request_etag));
        }
        let resumed_coding = request_headers.get(ACCEPT_ENCODING).cloned();
        self.prepare(&mut request_headers);
        let mut call = ServiceCall::new(self.calls, self.request, self.mirror_request);
        call.revalidates_name = matches!(step, MirrorStep::Name) && request_etag.is_some();
        let destination = self.destination().await?;
        let mut early_download = self.claim_download().await;
        let mut lookup = self.index_entry().boxed();
        let needs_lookup = method == Method::GET && self.expects_digest_in_index(&request_headers);
        let followed = {
            let mut exchange = pin!(self.send_with_retry(
                &call,
                destination,
                &method,
                request_headers,
                &mut early_download
            ));
            // The lookup runs beside the request, but only a response that needs the digest waits for it.
            tokio::select! {
                biased;
                result = &mut exchange => result,
                entry = &mut lookup, if needs_lookup => {
                    lookup = std::future::ready(entry).boxed();
                    exchange.await
                }
            }
        };
        let mut followed = followed.map_err(IndexReadError::Error)?;
        let place = &self.mirror_request.located.place;
        let present_name = renamed::stated_name(self.preset, place, &followed);
        if let Some(mut refusal) = self.refusal_of(&followed, present_name.as_ref()) {
            refusal.headers_mut().extend(present_name.map(|name| (PRESENT_NAME_HEADER, name)));
            drain(followed.response.into_body()).await;
            return Ok(refusal);
        }
        if matches!(followed.response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            self.judge_bucket_denial(&mut followed).boxed().await;
        }
        let mut stored_headers = self.headers_to_store(&followed, present_name);
        let kept = self.kept_guard();
        let is_file = !matches!(resource.form, StorageForm::Document(_));
        if is_file && followed.response.status().is_success() && method == Method::GET {
            let lookup = PendingLookup { entry: lookup, is_early: needs_lookup };
            self.examine_file(&followed, lookup, &mut stored_headers).await?;
            if self.entries.cache.is_fixed(self.request)
                && kept.guard_kept_file(&mut stored_headers, request_etag.as_ref()).boxed().await?
            {
                return Ok(not_modified(request_etag));
            }
            if kept.is_kept_and_mutable()
                && kept.guard_mutable_file(&mut stored_headers, request_etag.as_ref()).boxed().await
            {
                return Ok(not_modified(request_etag));
            }
        }
        kept.refuse_web_page(followed.response.status(), &stored_headers).await?;
        if matches!(step, MirrorStep::Name) && followed.response.status() == StatusCode::OK {
            if self.entries.store.has_keeps() && stored_headers.contains_key(DIGEST_HEADER) {
                kept.guard_kept_commit(&stored_headers).boxed().await?;
            }
            if let Some(early_download) = early_download {
                self.hand_over(early_download, &stored_headers);
            }
            self.remember_link(&followed, &stored_headers, call.revalidates_name);
            fetch_moved_tag(
                self.entries,
                self.request,
                self.mirror_request,
                &stored_headers,
                request_etag.as_ref(),
            )
            .await?;
            if request_etag.is_some() {
                previous_version::embed_headers(self.entries, self.request, &mut stored_headers)
                    .await;
            }
        }
        let FollowedResponse { mut response, url, .. } = followed;
        *response.headers_mut() = stored_headers;
        match (step, resource.form) {
            (_, StorageForm::Document(rewrite)) => document::receive(
                self.entries,
                self.request,
                rewrite,
                request_etag,
                resumed_coding,
                url,
                response,
            )
            .await
            .map_err(IndexReadError::Error),
            (MirrorStep::Name, _) => Ok(to_name_entry(response)),
            _ => self.check_empty(&method, response).await.map_err(IndexReadError::Error),
        }
    }

    fn headers_to_store(
        &self,
        followed: &FollowedResponse,
        present_name: Option<HeaderValue>,
    ) -> HeaderMap {
        let route = &self.request.route;
        let mut headers =
            fields::headers_to_store(route, self.preset, self.mirror_request, followed);
        // Other repositories may share a body.
        if !matches!(self.mirror_request.step, MirrorStep::Body(_)) {
            headers.extend(present_name.map(|name| (PRESENT_NAME_HEADER, name)));
        }
        headers
    }

    /// Returns the answer for the cache if rules have refused the request, or refuse the repository to which a centre was redirected.
    fn refusal_of(
        &self,
        followed: &FollowedResponse,
        present_name: Option<&HeaderValue>,
    ) -> Option<Response<OriginBody>> {
        let place = &self.mirror_request.located.place;
        match present_name.and_then(|name| renamed::denial(&self.request.route, place, name)) {
            Some(message) => Some(refusal_response(DENIAL_STATUS, &message)),
            None => refusal_in(&followed.response)
                .map(|message| refusal_response(followed.response.status(), &message)),
        }
    }

    fn prepare(&self, request_headers: &mut HeaderMap) {
        // Do not send `Cache-Control` to the service. The node added these directives itself, for other cluster members.
        request_headers.remove(CACHE_CONTROL);
        request_headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if matches!(self.mirror_request.form(), StorageForm::Document(_)) {
            return document::prepare(request_headers);
        }
        let is_other_version = match &self.mirror_request.step {
            MirrorStep::Whole => return,
            MirrorStep::Name => true,
            // Evaluate `If-Range` here, because the origin does not know an `ETag` that the node derived from the digest. The origin's
            // response is checked against the expected version later anyway.
            MirrorStep::Body(name) => {
                request_headers.get(IF_RANGE).is_some_and(|etag| etag != name.etag)
            }
        };
        for name in
            CONDITIONAL_HEADERS.iter().chain([&IF_RANGE]).chain(is_other_version.then_some(&RANGE))
        {
            request_headers.remove(name);
        }
    }

    async fn destination(&self) -> Result<RequestDestination, IndexReadError> {
        let located = &*self.mirror_request.located;
        if located.resource.is_located_by_index {
            let link = self.index_entry().await?.link.as_ref();
            let root = self.request.route.url_of(&located.root).parse().unwrap_or_default();
            let url = link.and_then(|link| resolve_reference(&root, link.as_bytes()));
            return url
                .map(RequestDestination::Url)
                .ok_or(IndexReadError::Status(StatusCode::NOT_FOUND));
        }
        if located.needs_link && !self.is_linked().await? {
            let host = located.place.host.clone().unwrap_or_default();
            return Err(IndexReadError::Error(OriginError::NotLinked(host)));
        }
        Ok(RequestDestination::for_resource(located))
    }

    async fn send_with_retry(
        &self,
        call: &ServiceCall<'_>,
        destination: RequestDestination,
        method: &Method,
        mut request_headers: HeaderMap,
        early_download: &mut Option<EarlyDownload>,
    ) -> Result<FollowedResponse, OriginError> {
        let followed = self
            .probe_or_download(call, &destination, method, &request_headers, early_download)
            .await?;
        let status = followed.response.status();
        if let Some(destination) = self.prepare_retry(status, destination, &mut request_headers)
            && let Ok(retried) = Box::pin(self.probe_or_download(
                call,
                &destination,
                method,
                &request_headers,
                early_download,
            ))
            .await
            && (StatusClass::from_status(retried.response.status()) == StatusClass::Found
                || fields::is_outage(status))
        {
            return Ok(retried);
        }
        Ok(followed)
    }

    async fn probe_or_download(
        &self,
        call: &ServiceCall<'_>,
        destination: &RequestDestination,
        method: &Method,
        request_headers: &HeaderMap,
        early_download: &mut Option<EarlyDownload>,
    ) -> Result<FollowedResponse, OriginError> {
        if let Some(early_download) = early_download {
            return Box::pin(self.probe_by_download(
                call,
                destination,
                request_headers,
                early_download,
            ))
            .await;
        }
        if matches!(self.mirror_request.step, MirrorStep::Name) || method != Method::GET {
            return call.probe(destination, request_headers.clone()).await;
        }
        match self
            .entries
            .early_bodies
            .take(self.mirror_request, self.request.key(), request_headers, self.purge_count())
            .await
        {
            Some(followed) => Ok(followed),
            None => self.download_by_digest(call, destination, request_headers).await,
        }
    }

    /// Lets the download of a blob use the link to which the request for its name entry was redirected.
    fn remember_link(
        &self,
        probe: &FollowedResponse,
        name_headers: &HeaderMap,
        is_revalidation: bool,
    ) {
        // A revalidation may leave a redirect unfollowed, so it does not show that there is none.
        if self.mirror_request.form() == StorageForm::Blob
            && !(is_revalidation && probe.redirects.is_empty())
            && let Some(SharedBodyId { etag, digest, .. }) =
                SharedBodyId::from_headers(name_headers)
        {
            self.calls
                .redirects
                .slot(self.request, self.mirror_request, &etag, digest.is_some())
                .remember(probe);
        }
    }

    /// Decides whether to retry once after the error `status`, and returns where to send the retry. A 403, 404 or 410 is retried with the
    /// usual spelling of the URL. A 500 or 501 is retried without the conditional headers, which are removed from `request_headers`.
    /// Without the retry, an error caused by this one request would affect all clients.
    fn prepare_retry(
        &self,
        status: StatusCode,
        first_destination: RequestDestination,
        request_headers: &mut HeaderMap,
    ) -> Option<RequestDestination> {
        match status.as_u16() {
            403 | 404 | 410 => {
                let canonical =
                    self.request.route.with_canonical_spelling(&self.mirror_request.located)?;
                (!fields::is_signed(&canonical))
                    .then(|| RequestDestination::for_resource(&canonical))
            }
            // Retry without the conditional headers. Some servers fail on every conditional request, so the stale response would be served
            // forever.
            500 | 501 => {
                let removed =
                    [IF_NONE_MATCH, IF_MODIFIED_SINCE].map(|name| request_headers.remove(name));
                removed.iter().any(Option::is_some).then_some(first_destination)
            }
            _ => None,
        }
    }

    /// Requests a body by its digest-addressed path. Falls back to the client's path, because some registries serve manifests only by tag.
    async fn download_by_digest(
        &self,
        call: &ServiceCall<'_>,
        destination: &RequestDestination,
        request_headers: &HeaderMap,
    ) -> Result<FollowedResponse, OriginError> {
        let located = &*self.mirror_request.located;
        let digest = self.mirror_request.step.digest();
        let digest_path =
            digest.and_then(|digest| self.preset.lasting_path(&located.place.path, digest));
        let digest_path = digest_path.filter(|path| *path != located.place.path);
        if let Some(relocated) =
            digest_path.and_then(|path| self.request.route.relocate(located, path))
        {
            let followed = call
                .download(&RequestDestination::for_resource(&relocated), request_headers)
                .await?;
            if !matches!(followed.response.status().as_u16(), 400..=405 | 410 | 500 | 501) {
                return Ok(followed);
            }
        }
        call.download(destination, request_headers).await
    }

    async fn index_entry(&self) -> Result<&straightway_mirrors::IndexEntry, IndexReadError> {
        self.indexes.find_entry(self.request, self.mirror_request, self.preset).await
    }

    /// Whether the origin's index links to the path that the client has asked for.
    async fn is_linked(&self) -> Result<bool, IndexReadError> {
        Ok(self
            .index_entry()
            .await?
            .link
            .as_ref()
            .is_some_and(|link| self.request.is_target_of(link)))
    }
}

/// Turns a refusal or an outage that an index has met into the response for the cache.
pub(super) fn to_origin_result(
    result: Result<Response<OriginBody>, IndexReadError>,
) -> OriginResult {
    match result {
        Ok(response) => Ok(response),
        Err(IndexReadError::Status(status)) => Ok(status_only_response(status)),
        Err(IndexReadError::Outage(status, advisory)) => {
            let mut response = status_only_response(status);
            response.headers_mut().extend(advisory);
            Ok(response)
        }
        Err(IndexReadError::Refused(status, message)) => Ok(refusal_response(status, &message)),
        Err(IndexReadError::Error(error)) => Err(error),
    }
}
