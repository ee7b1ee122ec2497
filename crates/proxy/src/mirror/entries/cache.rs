//! [`MirrorEntries`]: the cache as all parts of the mirror use it.
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use http::{Response, request};

use super::early_bodies::EarlyBodies;
use super::result_cache::{ResultCache, ReusePolicy, StoredRevision};
use super::table_cache::{MAX_TABLE_BYTES, RecordTable, TableCache};
use crate::body::service::BodyService;
use crate::cache::service::HttpCache;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::request::{ProxyRequest, StepOrigin};
use crate::shared::background::BackgroundTasks;
use crate::shared::collapse::hints::UrlHints;
use crate::shared::collapse::in_flight::InFlightTable;
use crate::store::responses::ResponseStore;
use crate::upstream::{OriginBody, OriginError};

/// The cache that holds the entries of all mirrors, with the tables that every family needs to read them.
#[derive(Debug)]
pub(crate) struct MirrorEntries {
    pub(crate) cache: Arc<HttpCache>,
    pub(crate) bodies: Arc<BodyService>,
    pub(crate) store: ResponseStore,
    pub(crate) origins: Arc<OriginService>,
    pub(crate) in_flight: Arc<InFlightTable>,
    pub(crate) hints: Arc<UrlHints>,
    pub(crate) background: BackgroundTasks,
    pub(crate) early_bodies: EarlyBodies,
    pub(super) record_tables: TableCache<RecordTable, MAX_TABLE_BYTES>,
    pub(super) recorded_tags: ResultCache<Arc<BTreeMap<String, String>>>,
    /// Makes the missing entries. The reference is weak, because that part reads other entries.
    filler: Weak<dyn StepOrigin>,
}

impl MirrorEntries {
    pub(crate) fn new(cache: Arc<HttpCache>, filler: Weak<dyn StepOrigin>) -> Self {
        Self {
            bodies: cache.bodies.clone(),
            store: cache.store.clone(),
            origins: cache.origins.clone(),
            in_flight: cache.in_flight.clone(),
            hints: cache.hints.clone(),
            background: cache.background.clone(),
            cache,
            early_bodies: EarlyBodies::default(),
            record_tables: TableCache::default(),
            recorded_tags: ResultCache::default(),
            filler,
        }
    }

    /// The cluster that this node is a member of.
    pub(crate) fn members(&self) -> Option<&Peers> {
        self.origins.members.as_ref()
    }

    /// Whether documents may be stored compressed. An earlier release would send such a replica to clients that do not accept gzip.
    pub(crate) async fn may_store_gzip(&self) -> bool {
        let Some(members) = self.members() else { return true };
        Box::pin(members.all_decode_gzip()).await
    }

    /// Returns a version number that changes whenever this node's cached responses change, or `None` if a disk is unresponsive.
    pub(crate) fn stored_revision(&self) -> Option<StoredRevision> {
        Some(StoredRevision {
            cache: self.store.revision()?,
            purge_count: self.in_flight.purge_count(),
        })
    }

    /// Returns the current cache revision, for tagging a result that is about to be computed. Returns `None` if a disk is unresponsive, or
    /// while a purge spreads through the cluster, because the result could then include purged data.
    pub(crate) fn settled_revision(&self) -> Option<StoredRevision> {
        let revision = self.stored_revision();
        let members = self.members();
        revision.filter(|_| !members.is_some_and(Peers::is_purge_spreading))
    }

    /// Returns the reuse policy for a result that is about to be computed from cached responses. Call it before reading them, so that
    /// concurrent changes are detected. `may_lag` allows the result to be briefly outdated.
    pub(crate) fn reuse_policy(&self, may_lag: bool) -> ReusePolicy {
        ReusePolicy::new(self.settled_revision(), self.members().is_some(), may_lag)
    }
}

impl StepOrigin for MirrorEntries {
    fn make_entry(
        self: Arc<Self>,
        request: &ProxyRequest,
        outgoing: request::Parts,
    ) -> BoxFuture<'_, Result<Response<OriginBody>, OriginError>> {
        match self.filler.upgrade() {
            Some(filler) => filler.make_entry(request, outgoing),
            None => Box::pin(async { Err(stopped_error()) }),
        }
    }
}

/// The error for background work that has outlived its proxy.
pub(crate) fn stopped_error() -> OriginError {
    OriginError::Unreachable("the node is stopping".into())
}
