//! [`MirrorService`]: the proxy layer that turns a client's request to a mirror into cache requests.
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use http::request;
use straightway_cache::Purge;

use super::hot::{HotResponses, MirrorHit};
use super::presenter::Presenter;
use crate::cache::service::HttpCache;
use crate::mirror::entries::MirrorEntries;
use crate::mirror::fill::{EntryFiller, OriginResult, Prefetcher};
use crate::mirror::hub::{BucketReader, Hub};
use crate::mirror::kept::{OutageTrials, OwnNames};
use crate::mirror::package::Packages;
use crate::mirror::pulls::PullTable;
use crate::mirror::server_handle::ServerHandle;
use crate::mirror::service_calls::ServiceClient;
use crate::request::{ProxyRequest, StepOrigin};

/// Handles the requests to all of a node's mirrors. It has no table itself, but connects the parts that have them.
#[derive(Debug)]
pub(crate) struct MirrorService {
    pub(crate) entries: Arc<MirrorEntries>,
    pub(crate) server: ServerHandle,
    pub(crate) calls: Arc<ServiceClient>,
    pub(crate) own_names: OwnNames,
    pub(crate) hub: Arc<Hub>,
    pub(crate) buckets: BucketReader,
    pub(crate) packages: Packages,
    pub(crate) prefetcher: Arc<Prefetcher>,
    pub(crate) trials: OutageTrials,
    pub(crate) hot: HotResponses,
    pub(crate) presenter: Presenter,
    pub(crate) pulls: PullTable,
    filler: Arc<EntryFiller>,
}

impl MirrorService {
    pub(crate) fn new(cache: Arc<HttpCache>) -> Arc<Self> {
        Arc::new_cyclic(|service: &Weak<Self>| {
            let server = ServerHandle(service.clone());
            let own_names = OwnNames { cache: cache.clone() };
            let entries = Arc::new(MirrorEntries::new(cache, service.clone()));
            let calls = Arc::new(ServiceClient::new(entries.clone()));
            let hub = Arc::new(Hub::new(calls.clone()));
            let prefetcher = Arc::new(Prefetcher::new(entries.clone(), hub.clone()));
            let packages = Packages::new(
                entries.clone(),
                own_names.clone(),
                server.clone(),
                prefetcher.tasks.clone(),
            );
            Self {
                filler: Arc::new(EntryFiller {
                    entries: entries.clone(),
                    own_names: own_names.clone(),
                    calls: calls.clone(),
                    hub: hub.clone(),
                    indexes: packages.indexes.clone(),
                    prefetcher: prefetcher.clone(),
                }),
                buckets: BucketReader::new(entries.clone(), hub.clone(), server.clone()),
                trials: OutageTrials { entries: entries.clone(), server: server.clone() },
                hot: HotResponses { entries: entries.clone(), indexes: packages.indexes.clone() },
                presenter: Presenter::default(),
                pulls: PullTable::default(),
                entries,
                server,
                calls,
                own_names,
                hub,
                packages,
                prefetcher,
            }
        })
    }

    /// Applies a purge to the fetches in flight, and ends what the node has learned from hubs.
    pub(crate) fn mark_purged(&self, purge: &Purge) {
        self.hub.mark_purged();
        self.entries.in_flight.mark_purged(purge);
    }

    /// Updates the download statistics for a hit from [`HotResponses::find_hot`], if the hit counts as a pull of an artifact.
    pub(crate) fn count_pull(&self, hit: &MirrorHit, address: Option<IpAddr>) {
        if let Some(pull) = &hit.pull {
            self.pulls.count(pull, address);
        }
    }

    /// The number of running background tasks, including those of the cache.
    pub(crate) fn background_tasks(&self) -> usize {
        // Count twice. A task of one kind may start a task of the other kind and finish between the reads of the two counters, so a single
        // count could miss both.
        let count = || self.entries.bodies.background.running() + self.prefetcher.tasks.running();
        count().max(count())
    }
}

impl StepOrigin for MirrorService {
    fn make_entry(
        self: Arc<Self>,
        request: &ProxyRequest,
        outgoing: request::Parts,
    ) -> BoxFuture<'_, OriginResult> {
        self.filler.clone().make_entry(request, outgoing)
    }
}
