//! Serves *own names*: those that `own_names` reserves, and those of which the ledger has an own version.
//!
//! An unrelated user may have the same name at the service. So neither the service nor its cached responses are consulted. Pages, lists
//! and tags come from the own records, and files are read only from the paths where an import stored them.
mod image;
mod model;
mod package;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CACHE_CONTROL};
use http::{HeaderValue, Response};
use straightway_mirrors::record::StoredRecord;
use straightway_mirrors::{ArtifactName, Family, Preset, UpstreamLocation};

use super::{MirrorHandler, MirrorResult, as_client, finish, local_response, locate};
use crate::cache::response::ProxyResponse;
use crate::mirror::hot::ResponseDependencies;
use crate::mirror::pulls::Pull;
use crate::mirror::reader::MirrorReader;
use crate::mirror::recorded::RecordReader;
use crate::mirror::service::MirrorService;
use crate::mirror::steps::StepSource;
use crate::reason::Reason;
use crate::records::Ownership;
use crate::request::ProxyRequest;
use crate::request::mirrored::OWN_HEADER;
use crate::route::{MirrorRouting, Route, spelling};
use crate::upstream::{OriginError, RequestBody};

const UNPUBLISHED_MESSAGE: &str = "own_names reserves this name, so the service is not asked, and nothing is published under it at this route";
const NOT_FOUND_MESSAGE: &str = "this is an own name, and has no such version or file";
const READ_ONLY_MESSAGE: &str = "this is an own name, which the service must not get; change it with straightway import, tag or rm";
/// The `Cache-Control` value for responses that the next import may change.
const MUTABLE_CACHE_CONTROL: HeaderValue = HeaderValue::from_static("no-cache");

/// A client's request for an own name.
struct OwnVisit<'a> {
    /// An anonymous reader. The client's credentials are ignored, because only the service could check them.
    reader: MirrorReader<'a>,
    preset: &'static dyn Preset,
}

impl MirrorService {
    /// Whether a request may be about an own name, so that it must not be sent to the service.
    pub(crate) async fn is_about_own_name(&self, request: &ProxyRequest) -> bool {
        if self.is_being_published_nearby(request) {
            return true;
        }
        if !self.may_have_own_names(&request.route) {
            return false;
        }
        for repository in
            request.route.repositories_in(&request.method, &request.original.path_and_query)
        {
            if self.is_own_name(&request.route, repository).await {
                return true;
            }
        }
        false
    }

    /// Whether a stricter mirror is storing an own file under the key of `request`. The ledger does not have its name before the first
    /// version is complete, and the service's file would replace it.
    fn is_being_published_nearby(&self, request: &ProxyRequest) -> bool {
        let key = request.key();
        request.route.neighbours.stricter.iter().any(|mirror| {
            self.cache.record_source().is_some_and(|source| source.is_leased_through(key, mirror))
                && mirror.repositories_of_key(key).iter().any(|name| mirror.reserves(name))
        })
    }

    /// Takes no lock, because every request of a mirror calls it.
    pub(in crate::mirror) fn may_have_own_names(&self, route: &Route) -> bool {
        route.has_own_names()
            || route.preset().and_then(Preset::record_kind).is_some()
                && self.cache.record_source().is_some_and(|source| source.may_have_own_names())
    }

    pub(in crate::mirror) async fn is_own_name(&self, route: &Route, repository: String) -> bool {
        let is_reserved_nearby =
            route.neighbours.stricter.iter().any(|mirror| mirror.reserves(&repository));
        route.reserves(&repository)
            || match self.ownership(route, repository).await {
                Ownership::Own => true,
                Ownership::Service => false,
                // Only a model can be published without a reservation.
                Ownership::Unknown => route.family() == Some(Family::Hub) || is_reserved_nearby,
            }
    }

    /// Whether `request` could find an own file of a stricter mirror in the cache, at a route that does not have that mirror's records.
    pub(crate) async fn reaches_own_file_of_other(&self, request: &ProxyRequest) -> bool {
        let route = &request.route;
        for mirror in &route.neighbours.stricter {
            if route.shares_records_with(mirror) {
                continue;
            }
            if self.is_being_published_nearby(request) {
                return true;
            }
            for name in mirror.repositories_of_key(request.key()) {
                let is_reserved = mirror.reserves(&name);
                match self.ownership(mirror, name).await {
                    Ownership::Own => return true,
                    Ownership::Unknown if is_reserved => return true,
                    Ownership::Unknown | Ownership::Service => {}
                }
            }
        }
        false
    }

    pub(in crate::mirror) async fn ownership(
        &self,
        route: &Route,
        repository: String,
    ) -> Ownership {
        match route.preset().zip(self.cache.record_source()) {
            Some((kind, source)) if source.may_have_own_names() => {
                let name = ArtifactName { kind, repository, version: None, is_beginning: false };
                source.ownership(&name, route).await
            }
            _ => Ownership::Service,
        }
    }

    /// Answers a request about an own name. `body` is `None` for a plain `GET` or `HEAD`.
    pub(crate) fn answer_own_name<'a>(
        self: &'a Arc<Self>,
        client: &'a ProxyRequest,
        body: Option<RequestBody>,
        source: StepSource,
    ) -> BoxFuture<'a, MirrorResult> {
        let query = body.map(model::read_query);
        Box::pin(async move {
            let preset = client.preset().ok_or(OriginError::OwnName)?;
            let reader = MirrorReader {
                mirrors: self,
                client_request: client,
                host: None,
                credentials: None,
                source: &source,
            };
            let visit = OwnVisit { reader, preset };
            if preset.family() == Family::Hub {
                return visit.answer_model(query).await;
            }
            if query.is_some() {
                return Ok(visit.respond(preset.refusal(visit.path(), READ_ONLY_MESSAGE)));
            }
            let MirrorRouting::Cached(located) = locate(client) else {
                return Ok(visit.not_found(NOT_FOUND_MESSAGE));
            };
            if preset.subject(&located.place).is_none() {
                return Ok(visit.not_found(NOT_FOUND_MESSAGE));
            }
            let records = RecordReader::load(reader, &located.place).await;
            let Some(records) = visit.if_published(records).await? else {
                return Ok(visit.not_found(UNPUBLISHED_MESSAGE));
            };
            if preset.family() == Family::Image {
                visit.answer_image(&records, &located.place).await
            } else {
                visit.answer_package(&records, *located).await
            }
        })
    }
}

impl<'a> OwnVisit<'a> {
    fn path(&self) -> &str {
        as_client(self.reader.client_request, "").path
    }

    /// Returns `records` if they have an own version for this route. Fails if the node cannot tell, because clients remember a 404, or turn to another
    /// index.
    async fn if_published(
        &self,
        records: Option<RecordReader<'a>>,
    ) -> Result<Option<RecordReader<'a>>, OriginError> {
        let records = records.ok_or(OriginError::OwnName)?;
        if !own_versions(&records).is_empty() {
            return Ok(Some(records));
        }
        if records.all().iter().any(|record| record.artifact.is_own) {
            return Ok(None);
        }
        let route = &self.reader.client_request.route;
        match self.reader.mirrors.ownership(route, records.name.repository).await {
            Ownership::Service => Ok(None),
            Ownership::Own | Ownership::Unknown => Err(OriginError::OwnName),
        }
    }

    /// Serves the blob at `path`, relative to the mirror's route, as a pull of `place`. Applies the client's range and conditional
    /// headers.
    async fn stored_blob(&self, path: &str, place: &UpstreamLocation) -> MirrorResult {
        let MirrorReader { mirrors, client_request: client, source, .. } = self.reader;
        let uri = format!("{}{}", client.route.settings.path, spelling::path(path)).parse();
        let mut headers = client.headers.clone();
        headers.remove(AUTHORIZATION);
        let file_request = ProxyRequest::new(
            client.route.clone(),
            client.client_url().0,
            client.method.clone(),
            uri.map_err(|_| OriginError::OwnName)?,
            headers,
            client.client.clone(),
        );
        let MirrorRouting::Cached(located) = locate(&file_request) else {
            return Err(OriginError::OwnName.into());
        };
        let (visit, _) =
            MirrorHandler::new(mirrors, &file_request, self.preset, *located, source.clone());
        Ok(self.send_file(visit.resolve_and_send().await?, place))
    }

    fn send_file(&self, file: ProxyResponse, place: &UpstreamLocation) -> ProxyResponse {
        let MirrorReader { mirrors, client_request: client, source, .. } = self.reader;
        let response = finish(client, self.preset, file);
        let pull = Pull::from_response(client, self.preset, place, &response.head);
        mirrors.count_unless_dry_run(pull.as_ref(), client, source);
        mark_as_derived(response, pull)
    }

    fn not_found(&self, message: &str) -> ProxyResponse {
        self.respond(self.preset.absence(self.path(), message))
    }

    fn respond(&self, mut response: Response<String>) -> ProxyResponse {
        response.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
        mark_as_derived(
            local_response(self.reader.client_request, self.preset, response, Reason::OwnAnswer),
            None,
        )
    }
}

/// Returns a 404 if a request for a name of the service has found an own file that a stricter mirror may have stored. A publication that
/// has failed leaves its files in the cache.
pub(super) fn hide_unpublished(
    request: &ProxyRequest,
    preset: &dyn Preset,
    found: &MirrorResult,
) -> Option<ProxyResponse> {
    if request.route.neighbours.stricter.is_empty()
        || !found.as_ref().ok()?.head.headers().contains_key(OWN_HEADER)
    {
        return None;
    }
    let mut absence = preset.absence(as_client(request, "").path, NOT_FOUND_MESSAGE);
    absence.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
    Some(local_response(request, preset, absence, Reason::OwnAnswer))
}

/// The own versions that this route may serve.
fn own_versions<'a>(records: &'a RecordReader<'_>) -> Vec<&'a StoredRecord> {
    let mut versions = records.all();
    let route = &records.reader.client_request.route;
    versions.retain(|record| record.artifact.is_own && route.shows_own(&record.artifact));
    versions
}

/// The own versions that this route may list. Routes to one service share their records, but may not share the files.
async fn listed_versions<'a>(records: &'a RecordReader<'_>) -> Vec<&'a StoredRecord> {
    let key_path = records.reader.client_request.route.key_path();
    let mut versions = Vec::new();
    for record in own_versions(records) {
        if !record.artifact.is_imported_elsewhere(&key_path)
            || records.version(&record.artifact.version).await.is_some()
        {
            versions.push(record);
        }
    }
    versions
}

/// Lets this thread reuse `response` for a short time, and marks it as *derived* (generated by the node). The node never asks the origin
/// for the rest of a derived body, so stored files get this mark too.
fn mark_as_derived(mut response: ProxyResponse, pull: Option<Pull>) -> ProxyResponse {
    ResponseDependencies::prevent_reuse(&mut response);
    ResponseDependencies::mark_derived(&mut response);
    ResponseDependencies::attach(&mut response, pull);
    response
}
