//! [`MirrorService`]: the proxy layer that turns a client's request to a mirror into cache requests.
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use straightway_cache::Purge;

use super::document_reader::DocumentReader;
use super::early_bodies::EarlyBodies;
use super::hub_facts::HubFacts;
use super::installs::Installs;
use super::lessons::PrefetchState;
use super::lfs_links::LfsLinkCache;
use super::page_spans::PageSpanCache;
use super::pulls::PullTable;
use super::recent::{ResultCaches, ReusePolicy, StoredRevision};
use super::redirects::RedirectCache;
use super::revoked::RevocationDetector;
use super::served::IndexVersionTracker;
use super::tables::{TableCache, Tables};
use crate::body::service::BodyService;
use crate::cache::service::HttpCache;
use crate::clock::now_ms;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::shared::background::BackgroundTasks;
use crate::shared::collapse::hints::UrlHints;
use crate::shared::collapse::in_flight::InFlightTable;
use crate::store::responses::ResponseStore;
use crate::upstream::TokenCache;

/// Handles the requests to all of a node's mirrors, and holds their shared state.
#[derive(Debug)]
pub(crate) struct MirrorService {
    pub(crate) cache: Arc<HttpCache>,
    pub(crate) bodies: Arc<BodyService>,
    pub(crate) store: ResponseStore,
    pub(crate) origins: Arc<OriginService>,
    pub(super) in_flight: Arc<InFlightTable>,
    pub(super) hints: Arc<UrlHints>,
    pub(super) background: BackgroundTasks,
    pub(crate) page_spans: PageSpanCache,
    pub(crate) pulls: PullTable,
    pub(super) recent_results: ResultCaches,
    pub(super) tables: Tables,
    /// Compressed pages with the links of a public address.
    pub(super) public_pages: TableCache<Bytes, { 48 << 20 }>,
    pub(super) tokens: TokenCache,
    pub(super) denials: RevocationDetector,
    pub(super) document_reader: DocumentReader,
    pub(super) prefetches: PrefetchState,
    pub(super) installs: Installs,
    pub(super) lfs_links: LfsLinkCache,
    pub(super) early_bodies: EarlyBodies,
    pub(super) hub_facts: HubFacts,
    pub(super) redirects: RedirectCache,
    pub(crate) index_versions: IndexVersionTracker,
}

impl MirrorService {
    pub(crate) fn new(cache: Arc<HttpCache>) -> Self {
        Self {
            bodies: cache.bodies.clone(),
            store: cache.store.clone(),
            origins: cache.origins.clone(),
            in_flight: cache.in_flight.clone(),
            hints: cache.hints.clone(),
            background: cache.background.clone(),
            cache,
            page_spans: PageSpanCache::default(),
            pulls: PullTable::default(),
            recent_results: ResultCaches::default(),
            tables: Tables::default(),
            public_pages: TableCache::default(),
            tokens: TokenCache::default(),
            early_bodies: EarlyBodies::default(),
            hub_facts: HubFacts { started_ms: now_ms(), ..HubFacts::default() },
            redirects: RedirectCache::default(),
            denials: RevocationDetector::default(),
            document_reader: DocumentReader::new(),
            prefetches: PrefetchState::default(),
            installs: Installs::default(),
            lfs_links: LfsLinkCache::default(),
            index_versions: IndexVersionTracker::default(),
        }
    }

    /// Applies a purge to the fetches in flight, and ends what the node has learned from hubs.
    pub(crate) fn mark_purged(&self, purge: &Purge) {
        self.hub_facts.purged_ms.store(now_ms(), Ordering::Release);
        self.in_flight.mark_purged(purge);
    }

    /// The cluster that this node is a member of.
    pub(super) fn members(&self) -> Option<&Peers> {
        self.origins.members.as_ref()
    }

    /// Whether documents may be stored compressed. An earlier release would send such a replica to clients that do not accept gzip.
    pub(super) async fn may_store_gzip(&self) -> bool {
        let Some(members) = self.members() else { return true };
        Box::pin(members.all_decode_gzip()).await
    }

    /// Returns a version number that changes whenever this node's cached responses change, or `None` if a disk is unresponsive.
    pub(super) fn stored_revision(&self) -> Option<StoredRevision> {
        Some(StoredRevision {
            cache: self.store.revision()?,
            purge_count: self.in_flight.purge_count(),
        })
    }

    /// Returns the current cache revision, for tagging a result that is about to be computed. Returns `None` if a disk is unresponsive, or
    /// while a purge spreads through the cluster, because the result could then include purged data.
    pub(super) fn settled_revision(&self) -> Option<StoredRevision> {
        let revision = self.stored_revision();
        let members = self.members();
        revision.filter(|_| !members.is_some_and(Peers::is_purge_spreading))
    }

    /// Returns the reuse policy for a result that is about to be computed from cached responses. Call it before reading them, so that
    /// concurrent changes are detected. `may_lag` allows the result to be briefly outdated.
    pub(super) fn reuse_policy(&self, may_lag: bool) -> ReusePolicy {
        ReusePolicy::new(self.settled_revision(), self.members().is_some(), may_lag)
    }

    /// The number of running background tasks, including those of the cache.
    pub(crate) fn background_tasks(&self) -> usize {
        // Count twice. A task of one kind may start a task of the other kind and finish between the reads of the two counters, so a single
        // count could miss both.
        let count = || self.bodies.background.running() + self.prefetches.tasks.running();
        count().max(count())
    }
}
