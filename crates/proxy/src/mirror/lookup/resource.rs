//! Reads one resource for a client. Looks up the name entry (a bodiless response that points to a shared body) and that body, and
//! combines them into the response.
use std::sync::Arc;
use std::time::Duration;

use http::header::{ACCEPT, CACHE_CONTROL, RANGE, VARY};
use http::{HeaderMap, HeaderValue, Method};
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{FreshnessClass, HubRequest, Preset, StorageForm};

use super::LateAnswer;
use crate::cache::response::ProxyResponse;
use crate::error::{ProxyError, miss_as_none};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::{is_outage, stale_seconds};
use crate::mirror::entries::keys::{self, select_headers};
use crate::mirror::entries::{
    EarlyBodies, MirrorEntries, MirrorReader, MirrorResult, NodePath, StepSource, previous_version,
};
use crate::mirror::responses::{ResponseDependencies, as_client};
use crate::origin::source::tell_member;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    COMPUTED_DIGEST_HEADER, MirrorRequest, MirrorStep, ONLY_VERIFIED_HEADER, SharedBodyId,
    name_grants_access,
};
use crate::route::{LocatedResource, MirrorRouting};
use crate::upstream::{FromBackup, StatusClass};

/// How long to wait for an unresponsive origin before serving a stale response. Some clients give up after ten seconds.
pub(crate) const SILENT_ORIGIN_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait for an unresponsive service before trying fallbacks. Longer than [`SILENT_ORIGIN_TIMEOUT`], so that a stale response
/// for the requested URL takes priority.
pub(crate) const SUBSTITUTE_DELAY: Duration =
    SILENT_ORIGIN_TIMEOUT.saturating_add(Duration::from_millis(500));
/// The range and conditional headers that are applied to a shared body. Date conditions are excluded, because a body shared by several URLs
/// has no meaningful modification date.
pub(crate) const RANGE_AND_ETAG_HEADERS: [&str; 3] = ["range", "if-range", "if-none-match"];
pub(crate) const OTHER_CONDITIONAL_HEADERS: [&str; 3] =
    ["if-match", "if-modified-since", "if-unmodified-since"];

/// One client's request for a resource that the mirror caches. It is answered in *steps*, each a request to the cache.
pub(crate) struct ResourceLookup<'a> {
    pub(crate) entries: &'a Arc<MirrorEntries>,
    pub(crate) client_request: &'a ProxyRequest,
    /// The resource and the client's credentials, used as a template for each cache request.
    pub(crate) mirror_request: MirrorRequest,
    pub(crate) source: StepSource,
}

impl<'a> ResourceLookup<'a> {
    /// Creates the state for handling one request. If another cluster member sent the request, the second value says which cache entry it
    /// wants: the headers, the body or the whole response.
    pub(crate) fn new(
        entries: &'a Arc<MirrorEntries>,
        client_request: &'a ProxyRequest,
        preset: &dyn Preset,
        mut located: LocatedResource,
        source: StepSource,
    ) -> (Self, Option<MirrorStep>) {
        let member_step = client_request
            .client
            .is_member
            .then(|| MirrorStep::from_member_headers(&client_request.headers, &mut located));
        let is_at_origin =
            located.external_url.as_ref().is_none_or(|url| client_request.route.is_origin(url));
        // Keep the credentials for a file on another host if the origin's index must link to that file, because reading the index may
        // require them.
        let credentials = if is_at_origin || located.needs_link {
            login_of(client_request, preset)
        } else {
            None
        };
        let mirror_request = MirrorRequest {
            located: Arc::new(located),
            step: MirrorStep::Whole,
            credentials,
            index_entry: Arc::default(),
        };
        (Self { entries, client_request, mirror_request, source }, member_step.flatten())
    }

    pub(crate) fn reader(&self) -> MirrorReader<'_> {
        let host = self.mirror_request.host();
        let credentials = self.mirror_request.credentials.as_ref();
        MirrorReader {
            entries: self.entries,
            client_request: self.client_request,
            host,
            credentials,
            source: &self.source,
        }
    }

    pub(crate) fn node_path(&self) -> NodePath {
        let at = self.client_request.original.path_and_query.clone();
        let located = self.mirror_request.located.clone();
        NodePath { path_and_query: at, located }
    }

    /// Builds a cache request whose response will be sent to the client. The request therefore uses the client's HTTP method.
    pub(crate) fn request_for_client(
        &self,
        reader: MirrorReader<'_>,
        path: &NodePath,
        step: MirrorStep,
        headers: HeaderMap,
    ) -> ProxyRequest {
        reader.request_for_client(path, step, self.client_request.method.clone(), headers)
    }

    pub(crate) fn mark_as_substitute(&self, mut response: ProxyResponse) -> ProxyResponse {
        response.override_result(ProxyCacheOutcome::Stale, Reason::OriginError);
        // Replace `Cache-Control`, because the substitute's lifetime belongs to another URL.
        let directives = if self.mirror_request.credentials.is_some() {
            "private, no-cache"
        } else {
            "no-cache"
        };
        response.head.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(directives));
        response
    }

    /// Runs a single cache request for another cluster member. That member assembles the client's response.
    pub(crate) async fn answer_member(&self, step: MirrorStep) -> MirrorResult {
        let mut headers = self.range_and_conditions(&step);
        let names = [CACHE_CONTROL, COMPUTED_DIGEST_HEADER];
        headers.extend(select_headers(
            &self.client_request.headers,
            &names.each_ref().map(http::HeaderName::as_str),
        ));
        let mirror_request = MirrorRequest { step, ..self.mirror_request.clone() };
        let mut request = self.step_request(mirror_request, headers);
        request.stripe_role = self.client_request.stripe_role;
        request.needs_verified = self.client_request.headers.contains_key(ONLY_VERIFIED_HEADER);
        let request = Arc::new(request);
        let mut response = self.read_entry(&request).await?;
        let is_gone = response.result.reason == Some(Reason::OriginError)
            && self.entries.cache.take_disappearance(request.key());
        tell_member(&mut response.head, is_gone);
        Ok(response)
    }

    /// Finds the name entry, which says what the URL means and that the client may read it, and then the body.
    pub(crate) async fn resolve_and_send(&self) -> MirrorResult {
        let early_body = self.missing_body().map(|key| self.entries.early_bodies.announce(&key));
        let (step, first_response) = self.resolve().await?;
        let mut response = match step {
            MirrorStep::Name => self.send_body(first_response).await?,
            _ => first_response,
        };
        if let Some(body) = early_body
            && self.client_request.method == Method::HEAD
        {
            EarlyBodies::hold_for_get(body);
        }
        // Do not reuse a mutable file that was found through its public name entry. A newer anonymous copy would supersede that entry
        // without changing it.
        let resource = self.mirror_request.resource();
        if matches!((step, resource.form), (MirrorStep::Name, StorageForm::File))
            && resource.class == FreshnessClass::Revalidate
            && self.mirror_request.credentials.is_none()
        {
            ResponseDependencies::prevent_reuse(&mut response);
        }
        let headers = response.head.headers_mut();
        if matches!(self.mirror_request.form(), StorageForm::Document(_)) {
            headers.append(VARY, HeaderValue::from_static("accept, authorization"));
        }
        // Mark an authenticated response as `private`, so that caches between the node and the client do not share it.
        if self.mirror_request.credentials.is_some() {
            headers.append(CACHE_CONTROL, HeaderValue::from_static("private"));
        }
        Ok(response)
    }

    /// Chooses which cache entry to request first: the headers alone or the whole response. The second value is an optional request for the
    /// same resource without credentials. Its cached response can serve as a substitute.
    pub(crate) fn first_steps(&self) -> (MirrorStep, Option<MirrorRequest>) {
        let is_personal = self.mirror_request.credentials.is_some();
        let (first_step, anonymous_step) = match self.mirror_request.form() {
            StorageForm::Blob => (MirrorStep::Name, is_personal.then_some(MirrorStep::Name)),
            StorageForm::File if is_personal || self.client_request.method == Method::HEAD => {
                (MirrorStep::Name, Some(MirrorStep::Whole))
            }
            _ => (MirrorStep::Whole, is_personal.then_some(MirrorStep::Whole)),
        };
        (
            first_step,
            anonymous_step.map(|step| MirrorRequest {
                step,
                credentials: None,
                ..self.mirror_request.clone()
            }),
        )
    }

    /// Whether a fresh anonymous response may be served without first checking the client's own access. True if the client is anonymous or
    /// the resource is immutable.
    pub(super) fn prefers_anonymous(&self) -> bool {
        self.mirror_request.credentials.is_none()
            || self.mirror_request.class() == FreshnessClass::Immutable
    }

    /// Requests the first cache entry needed: either the headers alone or the whole response. Returns the kind of entry, and the response.
    /// If the resource is immutable or the origin fails, a response cached for anonymous clients can be returned instead.
    async fn resolve(&self) -> Result<(MirrorStep, ProxyResponse), ProxyError> {
        let (first_step, anonymous_request) = self.first_steps();
        if let Some(anonymous_request) =
            anonymous_request.as_ref().filter(|_| self.prefers_anonymous())
            && let Some(response) = self
                .find_stored(anonymous_request.clone(), false)
                .await
                .ok_or_log("a stored response cannot be read")
                .flatten()
            && is_found(&response)
        {
            return Ok((anonymous_request.step.clone(), response));
        }
        if matches!(first_step, MirrorStep::Whole)
            && self.follows_beside_kept().await
            && let Some(found) = Box::pin(self.resolve_beside_kept()).await
        {
            return Ok(found);
        }
        let has_login = self.mirror_request.credentials.is_some();
        if matches!(self.mirror_request.form(), StorageForm::File)
            && (matches!(first_step, MirrorStep::Whole) || has_login && self.prefers_anonymous())
            && let Some(name_response) = Box::pin(self.public_name())
                .await
                .ok_or_log("a public name entry cannot be revalidated")
                .flatten()
        {
            return Ok((MirrorStep::Name, name_response));
        }
        self.read_entry_or_stale(first_step, anonymous_request).await
    }

    /// Sends the cache request for `step`, and falls back to a stale response if the origin times out or fails. Tries the client's own
    /// cached response first, then the response for `anonymous_request`. After a timeout, the origin request continues as a [`LateAnswer`].
    pub(super) async fn read_entry_or_stale(
        &self,
        step: MirrorStep,
        anonymous_request: Option<MirrorRequest>,
    ) -> Result<(MirrorStep, ProxyResponse), ProxyError> {
        let request = self.request(step.clone(), None);
        let mut pending_response =
            Box::pin(self.source.clone().read_in_any_scope(self.entries.clone(), request));
        let result = match tokio::time::timeout(SILENT_ORIGIN_TIMEOUT, pending_response.as_mut())
            .await
        {
            Ok(result) => result,
            Err(_) => {
                match Box::pin(self.find_last_good(Some(&step), anonymous_request.as_ref())).await {
                    None => pending_response.await,
                    Some((step, mut stored)) => {
                        let late = LateAnswer::spawn(&self.entries.background, pending_response);
                        stored.head.extensions_mut().insert(late);
                        return Ok((step, stored));
                    }
                }
            }
        };
        if anonymous_request.is_some()
            && result.as_ref().map_or(true, indicates_outage)
            && let Some(stored) =
                Box::pin(self.find_last_good(None, anonymous_request.as_ref())).await
        {
            return Ok(stored);
        }
        Ok((step, result?))
    }

    /// Finds a cached, possibly stale response to serve during an outage. First looks up the entry of kind `client_step` that is cached for
    /// the client's credentials. Then tries `anonymous_request`, a request without credentials. Returns the kind of entry found, and the
    /// response.
    pub(crate) async fn find_last_good(
        &self,
        client_step: Option<&MirrorStep>,
        anonymous_request: Option<&MirrorRequest>,
    ) -> Option<(MirrorStep, ProxyResponse)> {
        if let Some(step) = client_step
            && let Some(response) = self
                .find_stored(
                    MirrorRequest { step: step.clone(), ..self.mirror_request.clone() },
                    true,
                )
                .await
                .ok_or_log("a stale response cannot be read")
                .flatten()
        {
            return Some((step.clone(), response));
        }
        let response = self
            .find_stored(anonymous_request?.clone(), true)
            .await
            .ok_or_log("a stale public response cannot be read")??;
        let is_usable =
            self.mirror_request.credentials.is_none() || is_valid_for_all_clients(&response);
        is_usable.then_some((anonymous_request?.step.clone(), response))
    }

    /// Returns the cached shared body that the response headers `name_headers` identify by `ETag` or digest. Returns `None` if the body is
    /// not cached, or if those headers do not grant access to it.
    pub(super) async fn stored_body_of(&self, name_headers: &HeaderMap) -> Option<ProxyResponse> {
        let step = MirrorStep::Body(SharedBodyId::from_headers(name_headers)?);
        if let Some(path) = self.reader().locate_body(&self.mirror_request.located, name_headers) {
            let body = self.reader().get_stored(&path, step).await?;
            return name_grants_access(name_headers, body.head.headers()).then_some(body);
        }
        let body = self
            .find_stored(MirrorRequest { step, ..self.mirror_request.clone() }, false)
            .await
            .ok_or_log("a stored body cannot be read")??;
        name_grants_access(name_headers, body.head.headers()).then_some(body)
    }

    /// Falls back to a file's previous version during an outage, for both `HEAD` and `GET`. `name_headers` holds the current version's
    /// headers. If the current body is missing but the previous body is cached, `name_headers` is replaced with the previous version's
    /// headers.
    pub(super) async fn use_complete_version(&self, name_headers: &mut HeaderMap) {
        if let Some(former_headers) = previous_version::extract_headers(name_headers)
            && self.stored_body_of(name_headers).await.is_none()
            && self.stored_body_of(&former_headers).await.is_some()
        {
            *name_headers = former_headers;
        }
    }

    /// Looks up `mirror_request` in the cache without contacting the origin.
    pub(super) async fn find_stored(
        &self,
        mirror_request: MirrorRequest,
        may_be_stale: bool,
    ) -> Result<Option<ProxyResponse>, ProxyError> {
        let max_stale_secs = stale_seconds(self.client_request.policy());
        let stale_directive =
            if may_be_stale { format!(", max-stale={max_stale_secs}") } else { String::new() };
        let mut headers = self.range_and_conditions(&mirror_request.step);
        let Ok(directives) = HeaderValue::try_from(format!("only-if-cached{stale_directive}"))
        else {
            return Ok(None);
        };
        headers.insert(CACHE_CONTROL, directives);
        let Some(mut response) =
            miss_as_none(self.read_entry(&self.request_with(mirror_request, headers)).await)?
        else {
            return Ok(None);
        };
        if may_be_stale {
            response.override_result(ProxyCacheOutcome::Stale, Reason::OriginError);
        }
        // Treat an outage status as a miss, because another member returns 504 if it has no cached response.
        Ok((!is_outage(response.head.status())).then_some(response))
    }

    pub(crate) async fn read_entry(&self, request: &Arc<ProxyRequest>) -> MirrorResult {
        self.source.clone().read_in_any_scope(self.entries.clone(), request.clone()).await
    }

    pub(crate) fn request(
        &self,
        step: MirrorStep,
        directive: Option<&'static str>,
    ) -> Arc<ProxyRequest> {
        let mut headers = self.range_and_conditions(&step);
        headers.extend(
            directive.map(|directive| (CACHE_CONTROL, HeaderValue::from_static(directive))),
        );
        self.request_with(MirrorRequest { step, ..self.mirror_request.clone() }, headers)
    }

    pub(super) fn request_with(
        &self,
        mirror_request: MirrorRequest,
        headers: HeaderMap,
    ) -> Arc<ProxyRequest> {
        Arc::new(self.step_request(mirror_request, headers))
    }

    fn step_request(&self, mirror_request: MirrorRequest, headers: HeaderMap) -> ProxyRequest {
        // Always request a name entry with `GET`, even for a client's `HEAD`, because it is cached as a `GET` response.
        let is_name = matches!(mirror_request.step, MirrorStep::Name);
        let method = if is_name { Method::GET } else { self.client_request.method.clone() };
        let path = self.client_request.original.path_and_query.clone();
        keys::build_request(
            self.entries,
            self.client_request,
            path,
            mirror_request,
            method,
            headers,
        )
    }

    /// Returns the client's range and conditional headers that apply to a cache request of the kind `step`.
    pub(crate) fn range_and_conditions(&self, step: &MirrorStep) -> HeaderMap {
        let located = &self.mirror_request.located;
        let client_headers = &self.client_request.headers;
        let mut headers = match step {
            MirrorStep::Name => return HeaderMap::new(),
            MirrorStep::Body(_) => select_headers(client_headers, &RANGE_AND_ETAG_HEADERS),
            MirrorStep::Whole => select_headers(
                client_headers,
                [RANGE_AND_ETAG_HEADERS, OTHER_CONDITIONAL_HEADERS].as_flattened(),
            ),
        };
        self.client_request.map_public_conditions(&mut headers);
        if matches!(located.resource.form, StorageForm::Document(_)) {
            headers.remove(RANGE);
        }
        headers
    }
}

/// The client's credentials for the service.
pub(crate) fn login_of(request: &ProxyRequest, preset: &dyn Preset) -> Option<HeaderValue> {
    let mut credentials = preset.credentials(&as_client(request, ""))?;
    credentials.set_sensitive(true);
    Some(credentials)
}

/// Decides whether the mirror caches, forwards or refuses a client's `GET` or `HEAD`.
pub(crate) fn locate(request: &ProxyRequest) -> MirrorRouting {
    let accept = request.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    request.route.locate(&request.uri, accept.unwrap_or_default())
}

/// Whether the response counts as having found the resource. True for a status below 400, and for errors about the request itself, such as
/// 412 or 416. False for a missing resource, denied access or an outage.
pub(crate) fn is_found(response: &ProxyResponse) -> bool {
    matches!(
        StatusClass::from_status(response.head.status()),
        StatusClass::Found | StatusClass::BadRequest
    )
}

/// Whether `response` indicates an outage: the origins are failing, or only a backup origin responded and it did not deliver the file.
pub(crate) fn indicates_outage(response: &ProxyResponse) -> bool {
    is_outage(response.head.status())
        || !is_found(response) && response.head.extensions().get::<FromBackup>().is_some()
}

/// Whether an anonymous response may also be served to a client with credentials.
///
/// An ordinary 404 is not shared, because it can hide a private package, and the client would then install a public package of the same
/// name. A `no-store` response is not shared either, because it can be a login page.
pub(crate) fn is_valid_for_all_clients(response: &ProxyResponse) -> bool {
    let status = response.head.status();
    let headers = response.head.headers();
    let is_about_content = matches!(status.as_u16(), ..400 | 412 | 416);
    is_about_content && !ResponseDirectives::of(headers, &[]).no_store
        || HubRequest::is_absent(status, headers)
}
