//! Handles a client's request to a mirror. Looks up the name entry (a bodiless response that points to a shared body) and that body, and
//! combines them into the response.
pub(super) mod any_host;
pub(super) mod forms;
pub(super) mod known;
mod named_body;
mod one_body;
mod own;
mod own_model;
mod own_responses;
mod pages;
mod passed;
mod recorded_image;
mod recorded_package;
mod rules;
pub(super) mod substitutes;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::{ACCEPT, CACHE_CONTROL, RANGE, VARY};
use http::{HeaderMap, HeaderValue, Method};
use straightway_mirrors::{FreshnessClass, Origin, Preset, StorageForm};

use self::own_responses::hide_unpublished;
use self::passed::BypassHandler;
use super::fields::{is_outage, stale_seconds};
use super::hot::{MirrorHit, ResponseDependencies};
use super::keys::{self, select_headers};
use super::local::{answer_without_origin, refuse};
use super::member_links::answer_with_link;
use super::pulls::Pull;
use super::reader::MirrorReader;
use super::recorded::RecordReader;
use super::response::{as_client, finish, local_response};
use super::service::MirrorService;
use super::steps::{MirrorResult, StepSource};
use super::{former, renamed};
use crate::cache::response::ProxyResponse;
use crate::error::{ProxyError, miss_as_none};
use crate::logged::LoggedResult as _;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    COMPUTED_DIGEST_HEADER, MirrorRequest, MirrorStep, ONLY_VERIFIED_HEADER, SharedBodyId,
    name_grants_access,
};
use crate::route::{LocatedResource, MirrorRouting};
use crate::upstream::refusal::{PRESENT_NAME_HEADER, refusal_in};
use crate::upstream::{FromBackup, OriginError, StatusClass};

/// How long to wait for an unresponsive origin before serving a stale response. Some clients give up after ten seconds.
const SILENT_ORIGIN_TIMEOUT: Duration = Duration::from_secs(4);
/// The range and conditional headers that are applied to a shared body. Date conditions are excluded, because a body shared by several URLs
/// has no meaningful modification date.
const RANGE_AND_ETAG_HEADERS: [&str; 3] = ["range", "if-range", "if-none-match"];
const OTHER_CONDITIONAL_HEADERS: [&str; 3] =
    ["if-match", "if-modified-since", "if-unmodified-since"];

/// One client's request for a resource that the mirror caches. It is answered in *steps*, each a request to the cache.
pub(super) struct MirrorHandler<'a> {
    mirrors: &'a Arc<MirrorService>,
    client_request: &'a ProxyRequest,
    /// The resource and the client's credentials, used as a template for each cache request.
    mirror_request: MirrorRequest,
    source: StepSource,
}

impl MirrorService {
    /// Answers a client's `GET` or `HEAD` on a mirror route, and saves a reusable response for [`Self::find_hot`]. That table is per
    /// thread, so call this on the client's network thread.
    pub(crate) async fn serve_client(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
    ) -> MirrorResult {
        let counters = self.node_change_counts();
        let mut response = self.serve(request, preset, StepSource::Cache).await?;
        self.present(request, &mut response).await?;
        if let Some(counters) = counters {
            self.insert_hot(request, counters, &mut response);
        }
        Ok(response)
    }

    /// Rebuilds the cache request that produced `hit`, so that the rest of its body can be fetched from the origin.
    pub(crate) fn step_of_hit(
        self: &Arc<Self>,
        client_request: &ProxyRequest,
        hit: &MirrorHit,
    ) -> Option<Arc<ProxyRequest>> {
        let (preset, MirrorRouting::Cached(mut located)) =
            (client_request.preset()?, locate(client_request))
        else {
            return None;
        };
        if let Some(ties) = preset.ties(&located.place.path) {
            self.add_known_listing(client_request, &mut located, &ties);
        }
        let (step, has_credentials) = hit.refetch_step.clone()?;
        let (mut visit, _) =
            MirrorHandler::new(self, client_request, preset, *located, StepSource::Cache);
        visit.mirror_request.credentials.take_if(|_| !has_credentials);
        Some(visit.request(step, None))
    }

    /// Answers a client's `GET` or `HEAD` on a mirror route. The future is boxed so that it does not enlarge the futures of non-mirror
    /// requests.
    pub(crate) fn serve<'a>(
        self: &'a Arc<Self>,
        request: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        source: StepSource,
    ) -> BoxFuture<'a, MirrorResult> {
        Box::pin(async move {
            if let Some(response) = answer_without_origin(request, false) {
                return Ok(response);
            }
            // The member that has the client applies the rules.
            let is_client = !request.client.is_member;
            let response = if is_client && request.route.filters_versions() {
                self.serve_filtered(request, preset, source).await?
            } else {
                self.serve_unfiltered(request, preset, source).await?
            };
            // The refusal of a centre or of a redirect has come through the cache as a header alone.
            match refusal_in(&response.head).filter(|_| is_client) {
                Some(message) => refuse(request, &message),
                None => Ok(response),
            }
        })
    }

    /// Answers a request that the rules do not refuse by its path, with all versions on its page.
    async fn serve_unfiltered(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        source: StepSource,
    ) -> MirrorResult {
        // Skip this check for another member, which only requests individual cache entries.
        if !request.client.is_member && self.is_about_own_name(request).await {
            return self.answer_own_name(request, None, source).await;
        }
        let mut located = match locate(request) {
            MirrorRouting::Cached(located) => *located,
            MirrorRouting::Forwarded => {
                let visit = BypassHandler { mirrors: self, client: request, preset, source };
                return Box::pin(visit.answer()).await;
            }
            MirrorRouting::Refused(host) => {
                if let Some(file) = Box::pin(self.file_of_other_site(request, &source)).await {
                    return Ok(finish(request, preset, file));
                }
                let error_response =
                    preset.unknown_host(&host).ok_or(OriginError::NotLinked(host))?;
                return Ok(local_response(request, preset, error_response, Reason::OwnAnswer));
            }
        };
        if !request.client.is_member
            && let Some(ties) = preset.ties(&located.place.path)
        {
            if matches!(source, StepSource::Cache) {
                return self.serve_with_index(request, preset, located, ties).await;
            }
            self.add_known_listing(request, &mut located, &ties);
        }
        self.serve_resource(request, preset, located, source).await
    }

    /// Serves an imported file whose path names an upstream host that this mirror does not allow. Such a path comes from the node that
    /// exported the file, which did allow that host.
    async fn file_of_other_site(
        self: &Arc<Self>,
        client_request: &ProxyRequest,
        source: &StepSource,
    ) -> Option<ProxyResponse> {
        let reader =
            MirrorReader { mirrors: self, client_request, host: None, credentials: None, source };
        let location = client_request.preset()?.locate(
            as_client(client_request, "").path,
            None,
            Origin { host: "", path: "" },
        );
        let request_headers = select_headers(
            &client_request.headers,
            [RANGE_AND_ETAG_HEADERS, OTHER_CONDITIONAL_HEADERS].as_flattened(),
        );
        let file = RecordReader::load(reader, &location)
            .await?
            .serve_moved_file(&location, request_headers)
            .await?;
        let pull =
            Pull::from_response(client_request, client_request.preset()?, &location, &file.head);
        self.count_unless_dry_run(pull.as_ref(), client_request, source);
        Some(file)
    }

    fn count_unless_dry_run(
        &self,
        pull: Option<&Pull>,
        client_request: &ProxyRequest,
        source: &StepSource,
    ) {
        if let Some(pull) = pull.filter(|_| !matches!(source, StepSource::DryRun(_))) {
            self.pulls.count(pull, client_request.client.address);
        }
    }

    /// Answers a request for a resource that the mirror caches.
    pub(super) async fn serve_resource(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        located: LocatedResource,
        source: StepSource,
    ) -> MirrorResult {
        let (visit, member_step) = MirrorHandler::new(self, request, preset, located, source);
        if let Some(step) = member_step {
            return visit.answer_member(step).await;
        }
        if visit.warms_for_any_host() {
            return Ok(finish(request, preset, Box::pin(visit.fetch_for_any_host()).await?));
        }
        if visit.repairs_document() {
            Box::pin(visit.store_for_any_host()).await;
        }
        let result = visit.answer().await;
        if let Some(absence) = hide_unpublished(request, preset, &result) {
            return Ok(absence);
        }
        let place = &visit.mirror_request.located.place;
        let answer = result.as_ref().ok().map(|response| (&response.head, response.result.served));
        let present_name = visit.reader().present_name(place, answer).await;
        if let Some(name) = &present_name
            && let Some(message) = renamed::denial(&request.route, place, name)
        {
            return refuse(request, &message);
        }
        let mut response = finish(request, preset, result?);
        response.head.headers_mut().extend(present_name.map(|name| (PRESENT_NAME_HEADER, name)));
        let pull = Pull::from_response(request, preset, place, &response.head);
        visit.count_pull(pull.as_ref());
        if request.route.settings.offline {
            ResponseDependencies::mark_derived(&mut response);
        }
        ResponseDependencies::attach(&mut response, pull);
        Ok(response)
    }
}

impl<'a> MirrorHandler<'a> {
    /// Creates the state for handling one request. If another cluster member sent the request, the second value says which cache entry it
    /// wants: the headers, the body or the whole response.
    pub(super) fn new(
        mirrors: &'a Arc<MirrorService>,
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
        let mut credentials = preset
            .credentials(&as_client(client_request, ""))
            .filter(|_| is_at_origin || located.needs_link);
        if let Some(credentials) = &mut credentials {
            credentials.set_sensitive(true);
        }
        let mirror_request = MirrorRequest {
            located: Arc::new(located),
            step: MirrorStep::Whole,
            credentials,
            index_entry: Arc::default(),
        };
        (Self { mirrors, client_request, mirror_request, source }, member_step.flatten())
    }

    fn count_pull(&self, pull: Option<&Pull>) {
        self.mirrors.count_unless_dry_run(pull, self.client_request, &self.source);
    }

    /// Runs a single cache request for another cluster member. That member assembles the client's response.
    async fn answer_member(&self, step: MirrorStep) -> MirrorResult {
        if let Some(link) =
            answer_with_link(self.mirrors, self.client_request, &self.mirror_request)
        {
            return Ok(link);
        }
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
        self.read_entry(&Arc::new(request)).await
    }

    /// Finds the name entry, which says what the URL means and that the client may read it, and then the body.
    async fn resolve_and_send(&self) -> MirrorResult {
        let _early_body = self.missing_body().map(|key| self.mirrors.early_bodies.announce(&key));
        let (step, first_response) = self.resolve().await?;
        let mut response = match step {
            MirrorStep::Name => self.send_body(first_response).await?,
            _ => first_response,
        };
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
    pub(super) fn first_steps(&self) -> (MirrorStep, Option<MirrorRequest>) {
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
    /// cached response first, then the response for `anonymous_request`. After a timeout, the origin request continues in the background.
    async fn read_entry_or_stale(
        &self,
        step: MirrorStep,
        anonymous_request: Option<MirrorRequest>,
    ) -> Result<(MirrorStep, ProxyResponse), ProxyError> {
        let request = self.request(step.clone(), None);
        let mut pending_response =
            Box::pin(self.source.clone().read_in_any_scope(self.mirrors.clone(), request));
        let result = match tokio::time::timeout(SILENT_ORIGIN_TIMEOUT, pending_response.as_mut())
            .await
        {
            Ok(result) => result,
            Err(_) => {
                match Box::pin(self.find_last_good(Some(&step), anonymous_request.as_ref())).await {
                    None => pending_response.await,
                    Some(stored) => {
                        self.mirrors.background.spawn(async move { drop(pending_response.await) });
                        return Ok(stored);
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
    async fn find_last_good(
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
        let is_usable = self.mirror_request.credentials.is_none()
            || substitutes::is_valid_for_all_clients(&response);
        is_usable.then_some((anonymous_request?.step.clone(), response))
    }

    /// Returns the cached shared body that the response headers `name_headers` identify by `ETag` or digest. Returns `None` if the body is
    /// not cached, or if those headers do not grant access to it.
    async fn stored_body_of(&self, name_headers: &HeaderMap) -> Option<ProxyResponse> {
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
    async fn use_complete_version(&self, name_headers: &mut HeaderMap) {
        if let Some(former_headers) = former::extract_headers(name_headers)
            && self.stored_body_of(name_headers).await.is_none()
            && self.stored_body_of(&former_headers).await.is_some()
        {
            *name_headers = former_headers;
        }
    }

    /// Looks up `mirror_request` in the cache without contacting the origin.
    async fn find_stored(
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
        if may_be_stale && response.result.served == ProxyCacheOutcome::Hit {
            response.override_result(ProxyCacheOutcome::Stale, Reason::OriginError);
        }
        // Treat an outage status as a miss, because another member returns 504 if it has no cached response.
        Ok((!is_outage(response.head.status())).then_some(response))
    }

    async fn read_entry(&self, request: &Arc<ProxyRequest>) -> MirrorResult {
        self.source.clone().read_in_any_scope(self.mirrors.clone(), request.clone()).await
    }

    pub(super) fn request(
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
            self.mirrors,
            self.client_request,
            path,
            mirror_request,
            method,
            headers,
        )
    }

    /// Returns the client's range and conditional headers that apply to a cache request of the kind `step`.
    pub(super) fn range_and_conditions(&self, step: &MirrorStep) -> HeaderMap {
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

/// Decides whether the mirror caches, forwards or refuses a client's `GET` or `HEAD`.
pub(super) fn locate(request: &ProxyRequest) -> MirrorRouting {
    let accept = request.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    request.route.locate(&request.uri, accept.unwrap_or_default())
}

/// Whether the response counts as having found the resource. True for a status below 400, and for errors about the request itself, such as
/// 412 or 416. False for a missing resource, denied access or an outage.
fn is_found(response: &ProxyResponse) -> bool {
    matches!(
        StatusClass::from_status(response.head.status()),
        StatusClass::Found | StatusClass::BadRequest
    )
}

/// Whether `response` indicates an outage: the origins are failing, or only a backup origin responded and it did not deliver the file.
fn indicates_outage(response: &ProxyResponse) -> bool {
    is_outage(response.head.status())
        || !is_found(response) && response.head.extensions().get::<FromBackup>().is_some()
}
