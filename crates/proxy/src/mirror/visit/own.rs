//! Serves *own names*: those that `own_names` reserves, and those of which the ledger has an own version.
//!
//! An unrelated user may have the same name at the service. So neither the service nor its cached responses are consulted. Pages, lists
//! and tags come from the own records, and files are read only from the paths where an import stored them.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_mirrors::{ArtifactName, Family, Preset};

use super::own_model::{OwnModel, read_query};
use super::own_responses::{NOT_FOUND_MESSAGE, OwnResponder, RecordRole, UNPUBLISHED_MESSAGE};
use super::recorded_image::RecordedImage;
use super::recorded_package::RecordedPackage;
use super::{MirrorHandler, locate};
use crate::mirror::reader::MirrorReader;
use crate::mirror::recorded::RecordReader;
use crate::mirror::service::MirrorService;
use crate::mirror::steps::{MirrorResult, StepSource};
use crate::records::Ownership;
use crate::request::ProxyRequest;
use crate::route::{MirrorRouting, Route};
use crate::upstream::{OriginError, RequestBody};

const READ_ONLY_MESSAGE: &str = "this is an own name, which the service must not get; change it with straightway import, tag or rm";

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
        let query = body.map(read_query);
        Box::pin(async move {
            let preset = client.preset().ok_or(OriginError::OwnName)?;
            let reader = MirrorReader {
                mirrors: self,
                client_request: client,
                host: None,
                credentials: None,
                source: &source,
            };
            let own = OwnResponder { reader, preset };
            if preset.family() == Family::Hub {
                return OwnModel { own: &own }.answer(query).await;
            }
            if query.is_some() {
                return Ok(own.respond(preset.refusal(own.path(), READ_ONLY_MESSAGE)));
            }
            let MirrorRouting::Cached(located) = locate(client) else {
                return Ok(own.not_found(NOT_FOUND_MESSAGE));
            };
            if preset.subject(&located.place).is_none() {
                return Ok(own.not_found(NOT_FOUND_MESSAGE));
            }
            let records = RecordReader::load(reader, &located.place).await;
            let Some(records) = own.if_published(records).await? else {
                return Ok(own.not_found(UNPUBLISHED_MESSAGE));
            };
            let (mut visit, _) = MirrorHandler::new(self, client, preset, *located, source.clone());
            visit.mirror_request.credentials = None;
            let role = RecordRole::Own(&own);
            let answer = if preset.family() == Family::Image {
                RecordedImage { visit: &visit, records: &records, role }.answer().await?
            } else {
                RecordedPackage { visit: &visit, records: &records, role }.answer().await?
            };
            Ok(answer.unwrap_or_else(|| own.not_found(NOT_FOUND_MESSAGE)))
        })
    }
}
