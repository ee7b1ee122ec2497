//! Recognises *own names*: those that `own_names` reserves, and those of which the ledger has an own version.
//!
//! An unrelated user may have the same name at the service. So neither the service nor its cached responses are consulted. Pages, lists
//! and tags come from the own records, and files are read only from the paths where an import stored them.
use std::sync::Arc;

use straightway_mirrors::{ArtifactName, Family, Preset};

use crate::cache::service::HttpCache;
use crate::records::Ownership;
use crate::request::ProxyRequest;
use crate::route::Route;

/// Tells own names from those of the service, by the routes and the ledger.
#[derive(Debug, Clone)]
pub(crate) struct OwnNames {
    pub(crate) cache: Arc<HttpCache>,
}

impl OwnNames {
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
    pub(super) fn may_have_own_names(&self, route: &Route) -> bool {
        route.has_own_names()
            || route.preset().and_then(Preset::record_kind).is_some()
                && self.cache.record_source().is_some_and(|source| source.may_have_own_names())
    }

    pub(super) async fn is_own_name(&self, route: &Route, repository: String) -> bool {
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

    pub(super) async fn ownership(&self, route: &Route, repository: String) -> Ownership {
        match route.preset().zip(self.cache.record_source()) {
            Some((kind, source)) if source.may_have_own_names() => {
                let name = ArtifactName { kind, repository, version: None, is_beginning: false };
                source.ownership(&name, route).await
            }
            _ => Ownership::Service,
        }
    }
}
