//! [`Replicator`]: tracks the voters' capacity and reachability, and computes which voters store each kept file.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use straightway_cache::Disks;
use straightway_ledger::File;
use straightway_proxy::{ResponseStore, recommended_cache_size};
use tokio::sync::{RwLock, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{
    CapacityOffer, ClusterLink, KeepCapacity, MemberAnswer, MemberCall, ReplicationPassReport,
};
use crate::error::KeepError;
use crate::keep::members::MemberCaches;
use crate::keep::messages::ReplicaShortage;
use crate::ledger::SiteLedger;
use crate::placement::{MemberClaims, Placement, Voter, VoterReachability, WantedStems};
use crate::storage::KeepStorage;
use crate::units::human_bytes;

/// Timeout for asking a member for its capacity. A member that starts with a non-empty cache also waits at most this long for the cluster's
/// shared secrets. Those secrets are used to hash credentials into cache keys.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
const OFFER_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a new member waits at startup for the cluster's shared secrets. Members use these secrets to hash credentials into cache keys.
/// If the wait times out, background replication fetches the secrets later. Until then, the member rejects the Xet download tokens that
/// other members have issued.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member that is being removed stays excluded from replica assignment. The removal command restarts this timer for as long as
/// it runs.
const LEAVING_TIMEOUT: Duration = Duration::from_secs(45);
/// How long one polling request waits for a replication pass to finish.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of replica objects that are fetched concurrently. At most four transfers can run between a pair of members. This limit
/// leaves one of the four free for listing replicas and for replicating `PUT`s.
const MAX_CONCURRENT_PULLS: usize = 3;
/// The number of sharded locks that serialize replication work on the same stem (key prefix).
pub(super) const STEM_LOCKS: usize = 256;

#[derive(Debug)]
pub(in crate::keep) struct Replicator {
    pub(super) members: Arc<MemberCaches>,
    storage: KeepStorage,
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) cluster: Arc<dyn ClusterLink>,
    pub(super) state: Mutex<ReplicatorState>,
    /// Prevents replicas from being reassigned while this member gives up one of its copies. Reassigning takes the write lock, and giving
    /// up a copy takes the read lock.
    pub(super) placement_lock: RwLock<()>,
    pub(super) pull_permits: Arc<Semaphore>,
    /// Sharded locks that prevent concurrent replication of the same key prefix. Each mutex stores when a replica was last fetched under
    /// it. A task that listed this member's replicas before that time must list them again.
    pub(super) stem_locks: Vec<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Debug, Default)]
pub(super) struct ReplicatorState {
    /// The capacity that each voter last advertised, by member ID.
    offers: HashMap<u64, CapacityOffer>,
    unreachable_since: HashMap<u64, Instant>,
    pub(super) leaving_member: Option<(u64, Instant)>,
    /// The replica shortage, if any, of each stem (key prefix), with the time at which the replicas were counted.
    pub(super) stem_shortages: HashMap<String, (Option<ReplicaShortage>, Instant)>,
    pub(super) keep_shortages: Arc<BTreeMap<String, ReplicaShortage>>,
    pub(super) last_poll: Option<Instant>,
    /// Receivers for the results of the replication passes that commands have requested, by pass ID.
    pub(super) passes: HashMap<u64, watch::Receiver<Option<ReplicationPassReport>>>,
}

impl Replicator {
    /// Creates the replicator, or returns `None` on a standalone node. First exchanges secrets with the other members, so that all members
    /// hash credentials into the same cache keys.
    pub(in crate::keep) async fn start(members: &Arc<MemberCaches>) -> Option<Arc<Self>> {
        let stem_locks = (0..STEM_LOCKS).map(|_| tokio::sync::Mutex::new(None)).collect();
        let replicator = Self {
            cluster: members.ledger.cluster()?.clone(),
            members: members.clone(),
            storage: members.storage.clone(),
            ledger: members.ledger.clone(),
            state: Mutex::default(),
            placement_lock: RwLock::default(),
            stem_locks,
            pull_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_PULLS)),
        };
        let lacks_secrets = || replicator.store().shared_secrets().is_empty();
        let has_prior_responses = lacks_secrets() && replicator.disks().stats().objects > 0
            || members.ledger.has_prior_keeps;
        let fetch_secrets = async {
            while lacks_secrets() {
                replicator.exchange_offers().await;
                // The member that joined first does not wait for secrets. A starting member sends none, so members that start together
                // would otherwise all wait for each other.
                let members = replicator.cluster.members().into_iter();
                let members = members.filter_map(|member| replicator.cluster.member(member));
                let oldest_member = members.min_by_key(|member| member.joined);
                if oldest_member.is_some_and(|member| member.id == replicator.cluster.id()) {
                    break;
                }
                sleep(OFFER_RETRY_DELAY).await;
            }
        };
        drop(
            timeout(
                if has_prior_responses { OFFER_TIMEOUT } else { SECRETS_TIMEOUT },
                fetch_secrets,
            )
            .await,
        );
        if has_prior_responses || lacks_secrets() {
            replicator.store().share_own_secret().await;
        }
        Some(Arc::new(replicator))
    }

    /// Returns the replica shortage of each kept artifact or path that has one, by name.
    pub(in crate::keep) fn shortages(&self) -> Arc<BTreeMap<String, ReplicaShortage>> {
        self.state.lock().keep_shortages.clone()
    }

    /// Checks that the cluster has room to keep `files`. Fails if adding them would increase the number of bytes that fit on no voter.
    pub(in crate::keep) async fn check_capacity(&self, files: &[File]) -> Result<(), KeepError> {
        self.exchange_offers().await;
        let new_placement = self.compute_placement(files.to_vec()).await?;
        if new_placement.unplaced_bytes == 0
            || new_placement.unplaced_bytes
                <= self.compute_placement(Vec::new()).await?.unplaced_bytes
        {
            return Ok(());
        }
        let needed_bytes = new_placement
            .stems
            .values()
            .map(|placed_stem| placed_stem.bytes)
            .fold(0, u64::saturating_add);
        let capacities = || new_placement.voters.iter().map(|voter| voter.capacity.bytes);
        let bytes_per_member = capacities().max().unwrap_or(0).saturating_add(
            new_placement.unplaced_bytes.div_ceil(capacities().len().max(1) as u64),
        );
        Err(KeepError::NoSpace(format!(
            "the cluster would keep {}, but its voters may keep only {} with padding, which is three quarters of their caches; release other keeps, add voters, or restart each without --format and with --size {}",
            human_bytes(needed_bytes),
            human_bytes(capacities().sum()),
            recommended_cache_size(bytes_per_member)
        )))
    }

    /// Recomputes which voters store each kept file, and puts the result into effect. Adds the computation time to `elapsed`.
    pub(super) async fn replace_placement(
        &self,
        elapsed: &mut Duration,
    ) -> Result<Arc<Placement>, KeepError> {
        self.exchange_offers().await;
        let _placement_guard = self.placement_lock.write().await;
        let started_at = Instant::now();
        let mut placement = self.compute_placement(Vec::new()).await?;
        // The free bytes may lie in gaps, and the records of even a small release may push a large file off its voter. So try one.
        if placement.free_bytes < placement.capacity_bytes() / 2
            && self.compute_placement(small_release()).await?.unplaced_bytes
                > placement.unplaced_bytes
        {
            placement.free_bytes = 0;
        }
        let placement = Arc::new(placement);
        self.claims().write().change_placement(placement.clone(), self.cluster.id());
        *elapsed += started_at.elapsed();
        Ok(placement)
    }

    pub(super) async fn exchange_offers(&self) {
        let mut voters = self.other_members();
        voters.retain(|id| self.cluster.is_lasting(*id));
        let calls = voters.into_iter().map(|id| async move {
            let call = MemberCall::Offer(self.store().shared_secrets());
            match self.cluster.call(id, call, OFFER_TIMEOUT).await {
                Ok(MemberAnswer::Offer(offer)) => Some((id, offer)),
                Ok(_) => None,
                Err(error) => {
                    tracing::debug!(member = id, %error, "a member makes no offer for replicas");
                    None
                }
            }
        });
        for (id, mut offer) in join_all(calls).await.into_iter().flatten() {
            self.store().add_secrets(std::mem::take(&mut offer.secrets)).await;
            if offer.capacity.is_some() {
                self.state.lock().offers.insert(id, offer);
            }
        }
    }

    pub(in crate::keep) fn offer(&self) -> CapacityOffer {
        CapacityOffer {
            capacity: self.members.proxy.get().map(|_| self.capacity()),
            unkept_capacity: Some(self.store().unkept_capacity()),
            copies: self.cluster.replication().copies,
            secrets: self.store().shared_secrets(),
        }
    }

    /// Returns the last advertised capacity of `voter` for files that are not kept, in bytes.
    pub(super) fn unkept_capacity(&self, voter: u64) -> u64 {
        if voter == self.cluster.id() {
            return self.store().unkept_capacity();
        }
        self.state.lock().offers.get(&voter).and_then(|offer| offer.unkept_capacity).unwrap_or(0)
    }

    /// Returns the voters that can be assigned replicas. A voter that has never advertised its capacity is assumed to be as large as this
    /// member.
    pub(in crate::keep) fn voters(&self) -> Vec<Voter> {
        let leaving_member = self.leaving_member();
        let repair_after = self.cluster.replication().repair_after;
        let mut ids = self.cluster.members();
        ids.retain(|id| self.cluster.is_lasting(*id) && Some(*id) != leaving_member);
        ids.sort_unstable();
        let mut state = self.state.lock();
        state.offers.retain(|id, _| ids.contains(id));
        state.unreachable_since.retain(|id, _| ids.contains(id) && !self.cluster.answers(*id));
        let voter = |id| {
            let unreachable_for = (!self.cluster.answers(id))
                .then(|| state.unreachable_since.entry(id).or_insert_with(Instant::now).elapsed());
            let presence = match unreachable_for {
                None => VoterReachability::Reachable,
                Some(elapsed) if elapsed >= repair_after && !repair_after.is_zero() => {
                    VoterReachability::Lost
                }
                Some(_) => VoterReachability::Unreachable,
            };
            Voter {
                id,
                capacity: state
                    .offers
                    .get(&id)
                    .and_then(|offer| offer.capacity)
                    .unwrap_or_else(|| self.capacity()),
                presence,
            }
        };
        ids.into_iter().map(voter).collect()
    }

    /// Whether a command has recently polled for the result of a replication pass.
    pub(in crate::keep) fn is_polled(&self) -> bool {
        self.state.lock().last_poll.is_some_and(|polled_at| polled_at.elapsed() < POLL_TIMEOUT)
    }

    /// The member that an operator is removing.
    pub(super) fn leaving_member(&self) -> Option<u64> {
        self.state
            .lock()
            .leaving_member
            .filter(|(_, requested_at)| requested_at.elapsed() < LEAVING_TIMEOUT)
            .map(|(id, _)| id)
    }

    /// Returns the IDs of the other reachable members.
    pub(in crate::keep) fn other_members(&self) -> Vec<u64> {
        let members = self.cluster.members().into_iter();
        members.filter(|id| *id != self.cluster.id() && self.cluster.answers(*id)).collect()
    }

    pub(super) fn claims(&self) -> &parking_lot::RwLock<MemberClaims> {
        self.ledger.claims()
    }

    pub(in crate::keep) fn placement(&self) -> Arc<Placement> {
        self.claims().read().placement.clone()
    }

    pub(super) fn disks(&self) -> &Disks {
        &self.storage.disks
    }

    pub(super) fn store(&self) -> &ResponseStore {
        &self.storage.responses
    }

    fn capacity(&self) -> KeepCapacity {
        let disks = self.disks();
        KeepCapacity { bytes: disks.keep_limit(), region_size: disks.region_size() }
    }

    /// Assigns each eviction-protected (kept or leased) file to the voters that should store it. The `extra_files` are assigned after all
    /// others. The number of replicas is the highest `--copies` setting among the voters.
    async fn compute_placement(&self, extra_files: Vec<File>) -> Result<Placement, KeepError> {
        let voters = self.voters();
        let local_copies =
            self.cluster.is_lasting(self.cluster.id()).then(|| self.cluster.replication().copies);
        let copies = self
            .state
            .lock()
            .offers
            .values()
            .map(|offer| offer.copies)
            .chain(local_copies)
            .max()
            .unwrap_or(1);
        let ledger = self.ledger.clone();
        let placement_task = self.ledger.runtime.spawn_blocking(move || {
            let mut wanted_stems = WantedStems::from_ledger(&ledger.read());
            wanted_stems.add(&extra_files, false);
            Placement::new(wanted_stems, voters, copies)
        });
        placement_task.await.map_err(|_| KeepError::STOPPING)
    }
}

/// The files of a made-up release, for a trial placement.
fn small_release() -> Vec<File> {
    let file =
        |number| File { key: format!("trial/{number}").into(), bytes: 4 << 10, ..File::default() };
    (0..8).map(file).collect()
}
