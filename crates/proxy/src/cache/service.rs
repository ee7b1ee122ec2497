//! [`HttpCache`]: the layer that decides which response answers a request, and what a response does to the stored ones.
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use http::Response;
use parking_lot::Mutex;
use straightway_cache::Purge;
use tokio::sync::{OnceCell, Semaphore};

use crate::body::service::BodyService;
use crate::bounded_table::BoundedTable;
use crate::cache::heat::RelayPopularity;
use crate::origin::membership::PurgeScope;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::records::RecordSource;
use crate::request::ProxyRequest;
use crate::shared::background::BackgroundTasks;
use crate::shared::collapse::hints::UrlHints;
use crate::shared::collapse::in_flight::InFlightTable;
use crate::shared::transfer::delegates::DelegatePlan;
use crate::shared::transfer::range_trackers::RangeTrackers;
use crate::shared::transfer::stripe_checks::StripeChecks;
use crate::store::responses::ResponseStore;
use crate::store::soft_purges::pointer_rule;

/// The first bytes of a range, once they have been requested. `None` if that has failed.
type SharedLead = OnceCell<Option<Response<Bytes>>>;

/// The HTTP cache for origin responses. Its methods are spread over the sibling modules, one for each step of a request.
#[derive(Debug)]
pub(crate) struct HttpCache {
    pub(crate) bodies: Arc<BodyService>,
    pub(crate) store: ResponseStore,
    pub(crate) origins: Arc<OriginService>,
    pub(crate) in_flight: Arc<InFlightTable>,
    pub(crate) hints: Arc<UrlHints>,
    pub(crate) background: BackgroundTasks,
    pub(super) relay_heat: RelayPopularity,
    pub(super) stripe_checks: StripeChecks,
    /// By cache key, which members pass on slices in place of their busy owners. Has the bodies that are spread across the cluster, and
    /// that clients have recently read here before their digest was verified.
    pub(super) delegate_plans: BoundedTable<Arc<DelegatePlan>, 256>,
    pub(crate) range_trackers: RangeTrackers,
    /// Limits the memory of range responses that buffer blocks of a file in order to record each block's checksum. Each response may buffer
    /// one block, and needs a permit for each further block. The permits add up to 32 MiB.
    pub(super) block_permits: Arc<Semaphore>,
    /// The first bytes of the ranges that are waiting for their slices. See `checked/lead.rs`.
    pub(super) leads: BoundedTable<Weak<SharedLead>, 4096>,
    /// For each file and network thread, the request that fetches those bytes and remembers the origin's redirect.
    pub(super) lead_senders: BoundedTable<Weak<ProxyRequest>, 256>,
    /// The eviction-protected models, images and URLs for which the node has recently warned that the origin removed them. Prevents
    /// repeated warnings. Holds up to 1,024 entries.
    pub(super) withdrawal_warnings: Mutex<BoundedTable<(), 1024>>,
    /// The access revocations that were recently recorded although they matched no response on this node. Prevents recording the same
    /// revocation repeatedly.
    pub(super) unmatched_revocations: BoundedTable<(), 4096>,
    /// Long searches for revoked keys take turns, because any wrong token starts one.
    pub(super) revocation_turn: tokio::sync::Mutex<()>,
    /// Gives access to artifact records. The reference is weak to avoid a cycle, because the [`RecordSource`] holds the proxy.
    pub(crate) record_source: OnceLock<Weak<dyn RecordSource>>,
}

impl HttpCache {
    pub(crate) fn new(bodies: BodyService) -> Self {
        let relay_heat = RelayPopularity::new(bodies.store.capacity());
        Self {
            relay_heat,
            stripe_checks: StripeChecks::default(),
            delegate_plans: BoundedTable::default(),
            range_trackers: RangeTrackers::default(),
            block_permits: Arc::new(Semaphore::new(128)),
            leads: BoundedTable::default(),
            lead_senders: BoundedTable::default(),
            store: bodies.store.clone(),
            origins: bodies.origins.clone(),
            in_flight: bodies.in_flight.clone(),
            hints: bodies.hints.clone(),
            background: bodies.background.clone(),
            bodies: Arc::new(bodies),
            withdrawal_warnings: Mutex::default(),
            unmatched_revocations: BoundedTable::default(),
            revocation_turn: tokio::sync::Mutex::default(),
            record_source: OnceLock::new(),
        }
    }

    /// The cluster that this node is a member of.
    pub(super) fn members(&self) -> Option<&Peers> {
        self.origins.members.as_ref()
    }

    pub(crate) fn record_source(&self) -> Option<Arc<dyn RecordSource>> {
        self.record_source.get()?.upgrade()
    }

    pub(super) fn has_own_file_at(&self, key: &str) -> bool {
        self.record_source()
            .is_some_and(|source| source.may_have_own_names() && source.has_own_file_at(key))
    }

    /// Removes the responses stored under `key`, and prevents running fetches from storing new ones. Returns how many times this call
    /// incremented the node's purge counter. If the counter grew by more, the caller knows that another purge ran concurrently.
    pub(crate) async fn invalidate(&self, key: &str) -> u64 {
        let purge = Purge::Key(key.to_owned());
        self.in_flight.mark_purged(&purge);
        self.store.invalidate(key).await;
        self.in_flight.mark_purged(&purge);
        2
    }

    /// Removes a mirror's derived entries for a URL (all keys with the prefix `{key}#`) on all members.
    pub(crate) async fn invalidate_derived(&self, key: &str) {
        let prefix = format!("{key}#");
        self.in_flight.mark_purged(&Purge::Prefix(prefix.clone()));
        self.store.remove_variants(key).await;
        if let Some(members) = self.members() {
            members.purge(PurgeScope::Prefix, &prefix).await;
        }
    }

    /// Marks a mirror's mutable responses (such as tags and indexes) and 404s under `prefix` as stale on all members. They stay stored for
    /// use in an outage. Later requests do not share the fetches that are running for them.
    pub(crate) async fn mark_mutable_stale(&self, prefix: &str) {
        let rule = pointer_rule(prefix);
        if let Some(members) = self.members()
            && members.purge_softly(&rule).await
        {
            return;
        }
        let purge = Purge::Prefix(rule);
        if let Err(error) = self.store.purge_softly(&purge).await {
            tracing::warn!(%error, "after a restart, a mirror may serve pointers from before a write");
        }
        self.in_flight.mark_purged(&purge);
    }
}
