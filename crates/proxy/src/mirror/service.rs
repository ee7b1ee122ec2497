//! [`MirrorService`]: the proxy layer that turns a client's request to a mirror into cache requests.
use std::sync::Arc;

use super::document_reader::DocumentReader;
use super::lessons::LearningState;
use super::lfs_links::RecentLinks;
use super::page_spans::PageSpans;
use super::pulls::PullTable;
use super::recent::{RecentAnswers, ReusePolicy, StoredRevision};
use super::recorded_lists::RecordedLists;
use super::redirects::BodyRedirects;
use super::revoked::DeniedLogins;
use super::served::VersionTables;
use crate::body::service::BodyService;
use crate::cache::service::HttpCache;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::store::responses::ResponseStore;
use crate::upstream::TokenCache;

/// Handles the requests to all of a node's mirrors, and holds their shared state.
#[derive(Debug)]
pub(crate) struct MirrorService {
    pub(crate) cache: Arc<HttpCache>,
    pub(crate) bodies: Arc<BodyService>,
    pub(crate) store: ResponseStore,
    pub(crate) origins: Arc<OriginService>,
    pub(crate) page_spans: PageSpans,
    pub(crate) pulls: PullTable,
    pub(super) recent_results: RecentAnswers,
    pub(super) recorded_lists: RecordedLists,
    pub(super) tokens: TokenCache,
    pub(super) denials: DeniedLogins,
    pub(super) document_reader: DocumentReader,
    pub(super) prefetches: LearningState,
    pub(super) lfs_links: RecentLinks,
    pub(super) redirects: BodyRedirects,
    pub(crate) index_versions: VersionTables,
}

impl MirrorService {
    pub(crate) fn new(cache: Arc<HttpCache>) -> Self {
        Self {
            bodies: cache.bodies.clone(),
            store: cache.store.clone(),
            origins: cache.origins.clone(),
            cache,
            page_spans: PageSpans::default(),
            pulls: PullTable::default(),
            recent_results: RecentAnswers::default(),
            recorded_lists: RecordedLists::new(),
            tokens: TokenCache::default(),
            redirects: BodyRedirects::default(),
            denials: DeniedLogins::default(),
            document_reader: DocumentReader::new(),
            prefetches: LearningState::default(),
            lfs_links: RecentLinks::default(),
            index_versions: VersionTables::default(),
        }
    }

    /// Returns a version number that changes whenever this node's cached responses change, or `None` if a disk is unresponsive.
    pub(super) fn stored_revision(&self) -> Option<StoredRevision> {
        Some(StoredRevision {
            cache: self.store.revision()?,
            purge_count: self.bodies.in_flight.purge_count(),
        })
    }

    /// Returns the current cache revision, for tagging a result that is about to be computed. Returns `None` if a disk is unresponsive, or
    /// while a purge spreads through the cluster, because the result could then include purged data.
    pub(super) fn settled_revision(&self) -> Option<StoredRevision> {
        let revision = self.stored_revision();
        let members = self.origins.members.as_ref();
        revision.filter(|_| !members.is_some_and(Peers::is_purge_spreading))
    }

    /// Returns the reuse policy for a result that is about to be computed from cached responses. Call it before reading them, so that
    /// concurrent changes are detected. `may_lag` allows the result to be briefly outdated.
    pub(super) fn reuse_policy(&self, may_lag: bool) -> ReusePolicy {
        ReusePolicy::new(self.settled_revision(), self.origins.members.is_some(), may_lag)
    }

    /// The number of running background tasks, including those of the cache.
    pub(crate) fn background_tasks(&self) -> usize {
        // Count twice. A task of one kind may start a task of the other kind and finish between the reads of the two counters, so a single
        // count could miss both.
        let count = || self.bodies.background.running() + self.prefetches.tasks.running();
        count().max(count())
    }
}
