//! Sends the cache's requests to a mirrored service, and normalizes the responses so that ordinary HTTP caching rules apply.
mod bodiless;
mod digest;
mod early;
mod kept_file;
mod moved_tag;
mod web_page;

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, RANGE,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, request};
use straightway_caching::{ResponseDirectives, resolve_reference};
use straightway_mirrors::{HubRequest, Preset, StorageForm};

use self::bodiless::{not_modified, status_only_response, to_name_entry};
use self::digest::PendingLookup;
use self::early::EarlyDownload;
use super::index::{self, IndexReadError};
use super::permit::HubAccess;
use super::reader::MirrorReader;
use super::resolve::Resolution;
use super::send::{RequestDestination, ServiceCall};
use super::{document, fields, former, renamed};
use crate::clock::now_ms;
use crate::mirror::service::MirrorService;
use crate::origin::peers::Peers;
use crate::origin::verdict::{ResponseVerdict, is_withdrawal};
use crate::request::mirrored::{DIGEST_HEADER, MirrorRequest, MirrorStep, SharedBodyId};
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest, StepOrigin};
use crate::route::LocatedResource;
use crate::upstream::fields::apply_response_headers;
use crate::upstream::refusal::{DENIAL_STATUS, PRESENT_NAME_HEADER, refusal_in, refusal_response};
use crate::upstream::{FollowedResponse, FromBackup, OriginBody, OriginError, StatusClass, drain};

type OriginResult = Result<Response<OriginBody>, OriginError>;

/// One request from the cache to a mirror's service.
struct MirrorFetch<'a> {
    mirrors: &'a Arc<MirrorService>,
    request: &'a ProxyRequest,
    mirror_request: &'a MirrorRequest,
    preset: &'static dyn Preset,
    hub_request: Option<&'a HubRequest>,
}

impl StepOrigin for MirrorService {
    fn make_entry(
        self: Arc<Self>,
        request: &ProxyRequest,
        request::Parts { method, headers, .. }: request::Parts,
    ) -> BoxFuture<'_, OriginResult> {
        Box::pin(async move {
            let Some((preset, mirror_request)) =
                request.preset().zip(request.mirror_request.as_deref())
            else {
                return Err(OriginError::ResponseRejected(
                    "the request is not a step of a mirror".into(),
                ));
            };
            // Requests for an own name must not reach the service. Check here too, because prefetches, repairs and requests from other
            // members skip the check for client requests.
            if self.is_about_own_name(request).await {
                return Err(OriginError::OwnName);
            }
            let hub_request = HubRequest::of(preset, &mirror_request.located.place);
            let service_request = MirrorFetch {
                mirrors: &self,
                request,
                mirror_request,
                preset,
                hub_request: hub_request.as_ref(),
            };
            let mut response = Box::pin(service_request.derive_or_fetch(method, headers)).await?;
            // A mirror should serve stale responses in any outage, but the caching rules allow that only for some statuses. Convert the
            // other outage statuses to 502.
            if fields::is_outage(response.status())
                && !matches!(response.status().as_u16(), 429 | 502..=504)
            {
                *response.status_mut() = StatusCode::BAD_GATEWAY;
            }
            let header_rules = &request.route.settings.response_headers;
            apply_response_headers(response.status(), response.headers_mut(), header_rules);
            // Ignore an error from a backup origin, because it may only mean that the backup lacks the file.
            if response.status().as_u16() < 400
                || response.extensions().get::<FromBackup>().is_none()
            {
                self.prefetch_metadata(request, response.status(), response.headers()).await;
            }
            Ok(response)
        })
    }
}

impl<'a> MirrorFetch<'a> {
    fn hub_access(&self) -> Option<HubAccess<'a>> {
        Some(HubAccess {
            reader: MirrorReader::for_step(self.mirrors, self.request, self.mirror_request),
            request: self.hub_request?,
        })
    }

    /// Makes the missing entry from those that the node has, or else asks the service.
    async fn derive_or_fetch(&self, method: Method, headers: HeaderMap) -> OriginResult {
        let Self { mirrors, request, mirror_request, .. } = *self;
        // A member that may have missed a purge trusts no stored entry.
        let may_derive = method == Method::GET
            && !request.is_offline()
            && !request.directives().no_cache
            && mirrors.members().is_none_or(Peers::is_surely_current);
        let is_stale = headers.contains_key(IF_NONE_MATCH);
        let mut resolution = Resolution::AsRequested(None);
        match (self.hub_access().filter(|_| may_derive), &mirror_request.step) {
            (Some(access), MirrorStep::Name) => {
                resolution = access.resolve(mirror_request, is_stale).boxed().await;
            }
            (Some(access), MirrorStep::Body(body))
                if !is_stale
                    && !headers.contains_key(RANGE)
                    && !request.directives().only_if_cached =>
            {
                if let Some(copy) = access.copy_small_file(body).boxed().await {
                    return Ok(copy);
                }
            }
            _ => {}
        }
        match resolution {
            Resolution::Derived(name) => Ok(former::name_response(mirrors, request, name).await),
            Resolution::AtCommit { located, asked_ms } => {
                self.fetch_and_judge(Some((located, asked_ms)), method, headers).await
            }
            Resolution::AsRequested(_branch_guard) => {
                self.fetch_and_judge(None, method, headers).await
            }
        }
    }

    /// Asks the service. If that refuses the login or has withdrawn the content, ends the access to what is stored.
    async fn fetch_and_judge(
        &self,
        at_commit: Option<(Arc<LocatedResource>, u64)>,
        method: Method,
        headers: HeaderMap,
    ) -> OriginResult {
        let Self { mirrors, request, mirror_request, .. } = *self;
        let store = &mirrors.store;
        let sent_at = Instant::now();
        let mut result = match Box::pin(self.fetch_resolved(at_commit, method, headers)).await {
            Ok(response) => Ok(response),
            Err(IndexReadError::Status(status)) => Ok(status_only_response(status)),
            Err(IndexReadError::Outage(status, advisory)) => {
                let mut response = status_only_response(status);
                response.headers_mut().extend(advisory);
                Ok(response)
            }
            Err(IndexReadError::Refused(status, message)) => Ok(refusal_response(status, &message)),
            Err(IndexReadError::Error(error)) => Err(error),
        };
        if let Some(access) = self.hub_access()
            && is_refusal(request, &result)
        {
            access.note_refusal();
        }
        if mirror_request.is_private()
            && store.has_keeps()
            && let Ok(response) = &mut result
        {
            Box::pin(mirrors.denials.detect_revocation(&mirrors.cache, request, sent_at, response))
                .await;
        }
        let head = result.as_ref().map(|response| (response.status(), response.extensions()));
        let is_refused = ResponseVerdict::classify(request, head) == ResponseVerdict::Withdrawn;
        let may_be_login_page = |response: &Response<OriginBody>| {
            response.status().is_success()
                && ResponseDirectives::of(response.headers(), &[]).no_store
        };
        let ends_proof = mirror_request.is_private()
            && (is_refused || result.as_ref().is_ok_and(may_be_login_page));
        // The rules of a centre refuse versions, and not logins.
        let is_by_rule = result.as_ref().is_ok_and(|response| refusal_in(response).is_some());
        if is_refused && mirror_request.is_private() && !is_by_rule {
            let status = head.ok().map(|(status, _)| status);
            Box::pin(mirrors.revoke_package_access(request, mirror_request, status)).await;
        }
        if is_refused {
            let is_withdrawn = head.is_ok_and(|(status, _)| is_withdrawal(request, status));
            if !(is_withdrawn && store.is_kept_anywhere(request.key())) {
                Box::pin(mirrors.invalidate_other_formats(request)).await;
            }
            if mirror_request.is_private() {
                Box::pin(mirrors.revoke_cached_access(request, mirror_request)).await;
            }
        }
        if ends_proof {
            Box::pin(mirrors.revoke_in_former_scope(request, mirror_request)).await;
        }
        result
    }

    /// Asks for a branch's file at the commit in `at_commit`. Without that, asks for the requested URL, and learns the branch's commit.
    async fn fetch_resolved(
        &self,
        at_commit: Option<(Arc<LocatedResource>, u64)>,
        method: Method,
        headers: HeaderMap,
    ) -> Result<Response<OriginBody>, IndexReadError> {
        let access =
            self.hub_access().filter(|_| matches!(self.mirror_request.step, MirrorStep::Name));
        if let Some((access, (located, asked_ms))) = access.zip(at_commit) {
            let mirror_request = &MirrorRequest { located, ..self.mirror_request.clone() };
            let mut name = Box::pin(
                MirrorFetch { mirror_request, ..*self }
                    .fetch_and_normalize(method.clone(), headers.clone()),
            )
            .await?;
            // The commit itself may be gone after a forced push.
            if StatusClass::from_status(name.status()) != StatusClass::Missing
                || HubRequest::is_absent(name.status(), name.headers())
            {
                access.expire_with_branch(&mut name, asked_ms);
                return Ok(name);
            }
        }
        let asked_ms = now_ms();
        let response = self.fetch_version(method, headers).await?;
        if let Some(access) = access {
            access.note_branch(&response, asked_ms);
        }
        Ok(response)
    }

    /// Fetches one specific version of a file. First requests the client's path, which may name a branch. A branch can move between any two
    /// range requests. If the response suggests that it has moved, retries with a path that names the exact version.
    async fn fetch_version(
        &self,
        method: Method,
        request_headers: HeaderMap,
    ) -> Result<Response<OriginBody>, IndexReadError> {
        let MirrorStep::Body(SharedBodyId { versioned_path: Some(path), .. }) =
            &self.mirror_request.step
        else {
            return self.fetch_and_normalize(method, request_headers).await;
        };
        let first_result =
            Box::pin(self.fetch_and_normalize(method.clone(), request_headers.clone())).await;
        let status = match &first_result {
            Ok(response) => response.status(),
            Err(IndexReadError::Status(status)) => *status,
            Err(_) => return first_result,
        };
        let may_have_moved = matches!(status.as_u16(), 403 | 404 | 409 | 410 | 416);
        let relocated = may_have_moved
            .then(|| self.request.route.relocate(&self.mirror_request.located, path.clone()))
            .flatten();
        let Some(located) = relocated.map(Arc::new) else { return first_result };
        let mirror_request = &MirrorRequest { located, ..self.mirror_request.clone() };
        // If the retry fails, use the first response. The branch's current version is better than none.
        match Box::pin(
            MirrorFetch { mirror_request, ..*self }.fetch_and_normalize(method, request_headers),
        )
        .await
        {
            Ok(versioned_response) if !fields::is_outage(versioned_response.status()) => {
                Ok(versioned_response)
            }
            _ => first_result,
        }
    }

    async fn fetch_and_normalize(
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
        let mut call = ServiceCall::new(self.mirrors, self.request, self.mirror_request);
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
        let followed = followed.map_err(IndexReadError::Error)?;
        let place = &self.mirror_request.located.place;
        let present_name = renamed::stated_name(self.preset, place, &followed);
        if let Some(mut refusal) = self.refusal_of(&followed, present_name.as_ref()) {
            refusal.headers_mut().extend(present_name.map(|name| (PRESENT_NAME_HEADER, name)));
            drain(followed.response.into_body()).await;
            return Ok(refusal);
        }
        let mut stored_headers = fields::headers_to_store(
            &self.request.route,
            self.preset,
            self.mirror_request,
            &followed,
        );
        // Other repositories may share a body.
        if !matches!(step, MirrorStep::Body(_)) {
            stored_headers.extend(present_name.map(|name| (PRESENT_NAME_HEADER, name)));
        }
        let is_file = !matches!(resource.form, StorageForm::Document(_));
        if is_file && followed.response.status().is_success() && method == Method::GET {
            let lookup = PendingLookup { entry: lookup, is_early: needs_lookup };
            self.examine_file(&followed, lookup, &mut stored_headers).await?;
            if self.mirrors.cache.is_fixed(self.request)
                && self.guard_kept_file(&mut stored_headers, request_etag.as_ref()).boxed().await?
            {
                return Ok(not_modified(request_etag));
            }
        }
        self.refuse_web_page(followed.response.status(), &stored_headers).await?;
        if matches!(step, MirrorStep::Name) && followed.response.status() == StatusCode::OK {
            if self.mirrors.store.has_keeps() && stored_headers.contains_key(DIGEST_HEADER) {
                self.guard_kept_commit(&stored_headers).boxed().await?;
            }
            if let Some(early_download) = early_download {
                self.hand_over(early_download, &stored_headers);
            }
            self.remember_link(&followed, &stored_headers, call.revalidates_name);
            self.fetch_moved_tag(&stored_headers, request_etag.as_ref()).await?;
            if request_etag.is_some() {
                former::embed_headers(self.mirrors, self.request, &mut stored_headers).await;
            }
        }
        let FollowedResponse { mut response, url, .. } = followed;
        *response.headers_mut() = stored_headers;
        match (step, resource.form) {
            (_, StorageForm::Document(rewrite)) => document::receive(
                self.mirrors,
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
            _ => self.check_empty(&method, response).map_err(IndexReadError::Error),
        }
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
            .mirrors
            .early_bodies
            .take(self.mirror_request, self.request.key(), request_headers)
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
            self.mirrors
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
        index::find_entry(self.mirrors, self.request, self.mirror_request, self.preset).await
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

/// Whether a hub has denied the request's login, or hides the repository from it.
fn is_refusal(request: &ProxyRequest, result: &OriginResult) -> bool {
    let head = result.as_ref().map(|response| (response.status(), response.extensions()));
    ResponseVerdict::classify(request, head) == ResponseVerdict::Withdrawn
        || result.as_ref().is_ok_and(|response| {
            HubRequest::is_withdrawn(response.status(), response.headers(), request.is_private())
        })
}
