//! Handles a client's request to a mirror. Looks up the name entry (a bodiless response that points to a shared body) and that body, and
//! combines them into the response.
mod any_host;
pub(super) mod forms;
pub(super) mod known;
mod named_body;
mod one_body;
mod own_models;
mod pages;
mod passed;
mod registry;
mod response;
pub(super) mod substitutes;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::{ACCEPT, CACHE_CONTROL, RANGE, VARY};
use http::{HeaderMap, HeaderValue, Method, Response};
use straightway_mirrors::{Class, Client, Form, Origin, Preset};

use self::passed::PassedVisit;
use self::response::{as_client, finish, local_response};
use super::fields::{forbid_storing, is_outage, stale_seconds};
use super::former;
use super::hot::{AnswerBasis, MAX_GENERATED_PAGE_BYTES, MirrorHit};
use super::keys::{self, select_headers};
use super::public_links::use_public_links_now;
use super::pulls::Pull;
use super::reader::OwnReader;
use super::recorded::RecordReader;
use super::steps::StepSource;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::service::MirrorService;
use crate::reason::Reason;
use crate::reason::served::Served;
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    BodyName, COMPARED_HEADER, MirrorRequest, MirrorStep, ONLY_VERIFIED_HEADER, name_grants_access,
    set_header,
};
use crate::route::{
    CENTRE_PROBE_PATH, LocatedResource, MIRROR_URL_HEADER, MirrorRouting, spelling,
};
use crate::shared::collapse::hints::UrlHint;
use crate::upstream::{FromBackup, OriginError, StatusClass};

/// How long to wait for an unresponsive origin before serving a stale response. Some clients give up after ten seconds.
const SILENT_ORIGIN_TIMEOUT: Duration = Duration::from_secs(4);
/// The range and conditional headers that are applied to a shared body. Date conditions are excluded, because a body shared by several URLs
/// has no meaningful modification date.
const RANGE_AND_ETAG_HEADERS: [&str; 3] = ["range", "if-range", "if-none-match"];
const OTHER_CONDITIONAL_HEADERS: [&str; 3] =
    ["if-match", "if-modified-since", "if-unmodified-since"];

type Answer = Result<ProxyResponse, ProxyError>;

/// One client's request for a resource that the mirror caches. It is answered in *steps*, each a request to the cache.
pub(super) struct MirrorVisit<'a> {
    mirrors: &'a Arc<MirrorService>,
    client: &'a ProxyRequest,
    /// The resource and the client's credentials, used as a template for each cache request.
    mirrored: MirrorRequest,
    source: StepSource,
}

impl MirrorService {
    /// Answers a client's `GET` or `HEAD` on a mirror route, and saves a reusable response for [`Self::find_hot`]. That table is per
    /// thread, so call this on the client's network thread.
    pub(crate) async fn get_for_client(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
    ) -> Answer {
        let before = self.node_counters();
        let mut response = self.get(request, preset, StepSource::Cache).await?;
        if let Some(before) = before {
            if request.client.public_url.is_some() && AnswerBasis::get_mut(&mut response).is_some()
            {
                Box::pin(use_public_links_now(&mut response, request, MAX_GENERATED_PAGE_BYTES))
                    .await?;
            }
            self.insert_hot(request, before, &mut response);
        }
        Ok(response)
    }

    /// Rebuilds the cache request that produced `hit`, so that the rest of its body can be fetched from the origin.
    pub(crate) fn step_of_hit(
        self: &Arc<Self>,
        client: &ProxyRequest,
        hit: &MirrorHit,
    ) -> Option<Arc<ProxyRequest>> {
        let (preset, MirrorRouting::Cached(mut located)) = (client.preset()?, locate(client))
        else {
            return None;
        };
        if let Some(ties) = preset.ties(&located.place.path) {
            self.add_known_listing(client, &mut located, &ties);
        }
        let (step, has_login) = hit.step.clone()?;
        let (mut visit, _) = MirrorVisit::new(self, client, preset, *located, StepSource::Cache);
        visit.mirrored.credentials.take_if(|_| !has_login);
        Some(visit.request(step, None))
    }

    /// Answers a client's `GET` or `HEAD` on a mirror route. The future is boxed so that it does not enlarge the futures of non-mirror
    /// requests.
    pub(crate) fn get<'a>(
        self: &'a Arc<Self>,
        request: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        source: StepSource,
    ) -> BoxFuture<'a, Answer> {
        Box::pin(async move {
            if let Some(response) = answer_without_origin(request, false) {
                return Ok(response);
            }
            // Skip this check for another member, which only requests individual cache entries.
            if !request.client.is_member && self.is_about_own_model(request).await {
                return self.answer_own_model(request, None, source).await;
            }
            let mut located = match locate(request) {
                MirrorRouting::Cached(located) => *located,
                MirrorRouting::Passed => {
                    let visit = PassedVisit { mirrors: self, client: request, preset, source };
                    return Box::pin(visit.answer()).await;
                }
                MirrorRouting::Refused(host) => {
                    if let Some(file) = Box::pin(self.file_of_other_site(request, &source)).await {
                        return Ok(finish(request, preset, file));
                    }
                    let answer = preset.unknown_host(&host).ok_or(OriginError::NotLinked(host))?;
                    return Ok(local_response(request, preset, answer, Reason::OwnAnswer));
                }
            };
            if !request.client.is_member
                && let Some(ties) = preset.ties(&located.place.path)
            {
                if matches!(source, StepSource::Cache) {
                    return self.visit_with_index(request, preset, located, ties).await;
                }
                self.add_known_listing(request, &mut located, &ties);
            }
            self.visit(request, preset, located, source).await
        })
    }

    /// Serves an imported file whose path names an upstream host that this mirror does not allow. Such a path comes from the node that
    /// exported the file, which did allow that host.
    async fn file_of_other_site(
        self: &Arc<Self>,
        client: &ProxyRequest,
        source: &StepSource,
    ) -> Option<ProxyResponse> {
        let reader = OwnReader { mirrors: self, client, host: None, credentials: None, source };
        let place = client.preset()?.locate(
            as_client(client, "").path,
            None,
            Origin { host: "", path: "" },
        );
        let selection = select_headers(
            &client.headers,
            [RANGE_AND_ETAG_HEADERS, OTHER_CONDITIONAL_HEADERS].as_flattened(),
        );
        let file =
            RecordReader::load(reader, &place).await?.serve_moved_file(&place, selection).await?;
        let pull = Pull::from_response(client, client.preset()?, &place, &file.head);
        self.count_unless_dry_run(pull.as_ref(), client, source);
        Some(file)
    }

    fn count_unless_dry_run(
        &self,
        pull: Option<&Pull>,
        client: &ProxyRequest,
        source: &StepSource,
    ) {
        if let Some(pull) = pull.filter(|_| !matches!(source, StepSource::DryRun(_))) {
            self.pulls.count(pull, client.client.address);
        }
    }

    /// Answers a request for a resource that the mirror caches.
    pub(super) async fn visit(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        located: LocatedResource,
        source: StepSource,
    ) -> Answer {
        let (visit, of_member) = MirrorVisit::new(self, request, preset, located, source);
        if let Some(step) = of_member {
            return visit.answer_member(step).await;
        }
        if visit.warms_for_any_host() {
            return Ok(finish(request, preset, Box::pin(visit.fetch_for_any_host()).await?));
        }
        let mut response = finish(request, preset, visit.answer().await?);
        let pull =
            Pull::from_response(request, preset, &visit.mirrored.located.place, &response.head);
        visit.count_pull(pull.as_ref());
        if request.route.settings.offline {
            AnswerBasis::mark_derived(&mut response);
        }
        AnswerBasis::attach(&mut response, pull);
        Ok(response)
    }
}

/// Returns the response if the mirror handles `request` by itself, for example because its `allow` or `deny` rules reject it. Every mirror
/// request goes through this check.
pub(crate) fn answer_without_origin(
    request: &ProxyRequest,
    is_forwarded: bool,
) -> Option<ProxyResponse> {
    let preset = request.preset()?;
    let node = request.node_url();
    let client = as_client(request, &node);
    if client.path == CENTRE_PROBE_PATH {
        let mut answer = Response::new(String::new());
        let url = format!("{}{}", request.public_url(), request.route.settings.path);
        set_header(answer.headers_mut(), MIRROR_URL_HEADER, url);
        forbid_storing(answer.headers_mut());
        return Some(local_response(request, preset, answer, Reason::OwnAnswer));
    }
    if let Some(answer) = preset.answer(&Client { path: &spelling::path(client.path), ..client }) {
        return Some(local_response(request, preset, answer, Reason::OwnAnswer));
    }
    let why = request.route.refusal(&request.original.path_and_query, is_forwarded)?;
    Some(local_response(request, preset, preset.refusal(client.path, &why), Reason::Denied))
}

impl<'a> MirrorVisit<'a> {
    /// Creates the state for handling one request. If another cluster member sent the request, the second value says which cache entry it
    /// wants: the headers, the body or the whole response.
    pub(super) fn new(
        mirrors: &'a Arc<MirrorService>,
        client: &'a ProxyRequest,
        preset: &dyn Preset,
        mut located: LocatedResource,
        source: StepSource,
    ) -> (Self, Option<MirrorStep>) {
        let of_member = client
            .client
            .is_member
            .then(|| MirrorStep::from_member_headers(&client.headers, &mut located));
        let is_at_origin = located.elsewhere.as_ref().is_none_or(|url| client.route.is_origin(url));
        // Keep the credentials for a file on another host if the origin's index must link to that file, because reading the index may
        // require them.
        let mut credentials = preset
            .credentials(&as_client(client, ""))
            .filter(|_| is_at_origin || located.needs_link);
        if let Some(credentials) = &mut credentials {
            credentials.set_sensitive(true);
        }
        let mirrored = MirrorRequest {
            located: Arc::new(located),
            step: MirrorStep::Whole,
            credentials,
            listed: Arc::default(),
        };
        (Self { mirrors, client, mirrored, source }, of_member.flatten())
    }

    fn count_pull(&self, pull: Option<&Pull>) {
        self.mirrors.count_unless_dry_run(pull, self.client, &self.source);
    }

    /// Runs a single cache request for another cluster member. That member assembles the client's response.
    async fn answer_member(&self, step: MirrorStep) -> Answer {
        let mut fields = self.range_and_conditions(&step);
        fields.extend(select_headers(&self.client.headers, &["cache-control"]));
        let mirrored = MirrorRequest { step, ..self.mirrored.clone() };
        let mut request = self.step_request(mirrored, fields);
        request.stripe = self.client.stripe;
        request.needs_verified = self.client.headers.contains_key(ONLY_VERIFIED_HEADER);
        self.get(&Arc::new(request)).await
    }

    async fn run(&self) -> Answer {
        let (step, first) = self.run_first_step().await?;
        let mut response = match step {
            MirrorStep::Name => self.fetch_named_body(first).await?,
            _ => first,
        };
        // Do not reuse a mutable file that was found through its public name entry. A newer anonymous copy would supersede that entry
        // without changing it.
        let resource = self.mirrored.resource();
        if matches!((step, resource.form), (MirrorStep::Name, Form::File))
            && resource.class == Class::Revalidate
            && self.mirrored.credentials.is_none()
        {
            AnswerBasis::prevent_reuse(&mut response);
        }
        let fields = response.head.headers_mut();
        if matches!(self.mirrored.form(), Form::Document(_)) {
            fields.append(VARY, HeaderValue::from_static("accept, authorization"));
        }
        // Mark an authenticated response as `private`, so that caches between the node and the client do not share it.
        if self.mirrored.credentials.is_some() {
            fields.append(CACHE_CONTROL, HeaderValue::from_static("private"));
        }
        Ok(response)
    }

    /// Chooses which cache entry to request first: the headers alone or the whole response. The second value is an optional request for the
    /// same resource without credentials. Its cached response can serve as a substitute.
    pub(super) fn first_steps(&self) -> (MirrorStep, Option<MirrorRequest>) {
        let is_personal = self.mirrored.credentials.is_some();
        let (first_step, for_all) = match self.mirrored.form() {
            Form::Blob => (MirrorStep::Name, is_personal.then_some(MirrorStep::Name)),
            Form::File if is_personal || self.client.method == Method::HEAD => {
                (MirrorStep::Name, Some(MirrorStep::Whole))
            }
            _ => (MirrorStep::Whole, is_personal.then_some(MirrorStep::Whole)),
        };
        (
            first_step,
            for_all.map(|step| MirrorRequest { step, credentials: None, ..self.mirrored.clone() }),
        )
    }

    /// Whether a fresh anonymous response may be served without first checking the client's own access. True if the client is anonymous or
    /// the resource is immutable.
    pub(super) fn prefers_anonymous(&self) -> bool {
        self.mirrored.credentials.is_none() || self.mirrored.class() == Class::Immutable
    }

    /// Requests the first cache entry needed: either the headers alone or the whole response. Returns the kind of entry, and the response.
    /// If the resource is immutable or the origin fails, a response cached for anonymous clients can be returned instead.
    async fn run_first_step(&self) -> Result<(MirrorStep, ProxyResponse), ProxyError> {
        let (first_step, anonymous) = self.first_steps();
        if let Some(anonymous) = anonymous.as_ref().filter(|_| self.prefers_anonymous())
            && let Some(response) = self.find_stored(anonymous.clone(), false).await
            && is_found(&response)
        {
            return Ok((anonymous.step.clone(), response));
        }
        if matches!(first_step, MirrorStep::Whole)
            && matches!(self.mirrored.form(), Form::File)
            && let Some(named) = Box::pin(self.public_name()).await
        {
            return Ok((MirrorStep::Name, named));
        }
        self.get_or_stale(first_step, anonymous).await
    }

    /// Sends the cache request for `step`, and falls back to a stale response if the origin times out or fails. Tries the client's own
    /// cached response first, then the response for `anonymous`. After a timeout, the origin request continues in the background.
    async fn get_or_stale(
        &self,
        step: MirrorStep,
        anonymous: Option<MirrorRequest>,
    ) -> Result<(MirrorStep, ProxyResponse), ProxyError> {
        let request = self.request(step.clone(), None);
        let mut getting = Box::pin(self.source.clone().get(self.mirrors.cache.clone(), request));
        let answer = match tokio::time::timeout(SILENT_ORIGIN_TIMEOUT, getting.as_mut()).await {
            Ok(answer) => answer,
            Err(_) => match Box::pin(self.find_last_good(Some(&step), anonymous.as_ref())).await {
                None => getting.await,
                Some(stored) => {
                    self.mirrors.bodies.background.spawn(async move { drop(getting.await) });
                    return Ok(stored);
                }
            },
        };
        if anonymous.is_some()
            && answer.as_ref().map_or(true, indicates_outage)
            && let Some(stored) = Box::pin(self.find_last_good(None, anonymous.as_ref())).await
        {
            return Ok(stored);
        }
        Ok((step, answer?))
    }

    /// Finds a cached, possibly stale response to serve during an outage. First looks up the entry of kind `client_step` that is cached for
    /// the client's credentials. Then tries `anonymous`, a request without credentials. Returns the kind of entry found, and the response.
    async fn find_last_good(
        &self,
        client_step: Option<&MirrorStep>,
        anonymous: Option<&MirrorRequest>,
    ) -> Option<(MirrorStep, ProxyResponse)> {
        if let Some(step) = client_step
            && let Some(response) = self
                .find_stored(MirrorRequest { step: step.clone(), ..self.mirrored.clone() }, true)
                .await
        {
            return Some((step.clone(), response));
        }
        let response = self.find_stored(anonymous?.clone(), true).await?;
        let holds =
            self.mirrored.credentials.is_none() || substitutes::is_valid_for_all_clients(&response);
        holds.then_some((anonymous?.step.clone(), response))
    }

    /// Returns the cached shared body that the response headers `named` identify by `ETag` or digest. Returns `None` if the body is not
    /// cached, or if those headers do not grant access to it.
    async fn stored_body_of(&self, named: &HeaderMap) -> Option<ProxyResponse> {
        let step = MirrorStep::Body(BodyName::from_headers(named)?);
        let body = self.find_stored(MirrorRequest { step, ..self.mirrored.clone() }, false).await?;
        name_grants_access(named, body.head.headers()).then_some(body)
    }

    /// Falls back to a file's previous version during an outage, for both `HEAD` and `GET`. `named` holds the current version's headers. If
    /// the current body is missing but the previous body is cached, `named` is replaced with the previous version's headers.
    async fn use_complete_version(&self, named: &mut HeaderMap) {
        if let Some(former) = former::extract_headers(named)
            && self.stored_body_of(named).await.is_none()
            && self.stored_body_of(&former).await.is_some()
        {
            *named = former;
        }
    }

    /// Looks up `mirrored` in the cache without contacting the origin.
    async fn find_stored(
        &self,
        mirrored: MirrorRequest,
        may_be_stale: bool,
    ) -> Option<ProxyResponse> {
        let seconds = stale_seconds(self.client.policy());
        let stale = if may_be_stale { format!(", max-stale={seconds}") } else { String::new() };
        let mut fields = self.range_and_conditions(&mirrored.step);
        fields.insert(CACHE_CONTROL, format!("only-if-cached{stale}").try_into().ok()?);
        let mut response = self.get(&self.request_with(mirrored, fields)).await.ok()?;
        if may_be_stale && response.result.served == Served::Hit {
            response.override_result(Served::Stale, Reason::OriginError);
        }
        // Treat an outage status as a miss, because another member returns 504 if it has no cached response.
        (!is_outage(response.head.status())).then_some(response)
    }

    async fn get(&self, request: &Arc<ProxyRequest>) -> Answer {
        self.source.clone().get(self.mirrors.cache.clone(), request.clone()).await
    }

    pub(super) fn request(
        &self,
        step: MirrorStep,
        directive: Option<&'static str>,
    ) -> Arc<ProxyRequest> {
        let mut fields = self.range_and_conditions(&step);
        fields.extend(
            directive.map(|directive| (CACHE_CONTROL, HeaderValue::from_static(directive))),
        );
        self.request_with(MirrorRequest { step, ..self.mirrored.clone() }, fields)
    }

    pub(super) fn request_with(
        &self,
        mirrored: MirrorRequest,
        fields: HeaderMap,
    ) -> Arc<ProxyRequest> {
        Arc::new(self.step_request(mirrored, fields))
    }

    fn step_request(&self, mirrored: MirrorRequest, fields: HeaderMap) -> ProxyRequest {
        // Always request a name entry with `GET`, even for a client's `HEAD`, because it is cached as a `GET` response.
        let is_name = matches!(mirrored.step, MirrorStep::Name);
        let method = if is_name { Method::GET } else { self.client.method.clone() };
        let at = self.client.original.path_and_query.clone();
        keys::build_request(self.mirrors, self.client, at, mirrored, method, fields)
    }

    /// Returns the client's range and conditional headers that apply to a cache request of the kind `step`.
    pub(super) fn range_and_conditions(&self, step: &MirrorStep) -> HeaderMap {
        let located = &self.mirrored.located;
        let sent = &self.client.headers;
        let mut fields = match step {
            MirrorStep::Name => return HeaderMap::new(),
            MirrorStep::Body(_) => select_headers(sent, &RANGE_AND_ETAG_HEADERS),
            MirrorStep::Whole => select_headers(
                sent,
                [RANGE_AND_ETAG_HEADERS, OTHER_CONDITIONAL_HEADERS].as_flattened(),
            ),
        };
        self.client.map_public_conditions(&mut fields);
        // After a digest mismatch has aborted a download, ignore `Range` and send the whole file. A resuming client would otherwise keep
        // its corrupt bytes.
        let was_wrong = |key: &str| self.mirrors.bodies.hints.has(key, UrlHint::WrongDigest);
        let is_checked = self.client.client.checks_no_digest
            && matches!(step, MirrorStep::Body(BodyName { digest: Some(_), len: Some(_), .. }));
        let resumes_wrong_bytes = fields.get(RANGE).is_some_and(|range| {
            (!range.as_bytes().starts_with(b"bytes=0-") || range.as_bytes().contains(&b','))
                && !sent.contains_key(COMPARED_HEADER)
                && !is_checked
                && (was_wrong(&located.target.key)
                    || step.digest().is_some_and(|digest| was_wrong(&digest.to_string())))
        });
        if resumes_wrong_bytes || matches!(located.resource.form, Form::Document(_)) {
            fields.remove(RANGE);
        }
        fields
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
