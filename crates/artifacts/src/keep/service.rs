//! [`Keeps`]: leases, checks, releases and lists kept files, on one node or in its whole cluster.
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_cache::Disks;
use straightway_ledger::{Action, Command, File, HoldSelector, ItemId, LeaseId, LeasePhase, Text};
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::{Completeness, StemSummary};
use straightway_proxy::transfer::ImportPlacement;
use straightway_proxy::{Proxy, ResponseStore, Routes, redacted};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::lease::{CommandLease, LocalLeases};
use super::losses::KnownLosses;
use super::members::MemberCaches;
use super::messages::{KeepList, KeepLoss, KeepSummary, ReplicaShortage};
use super::names::{holds_released_by, tag_in};
use super::records::RecordCache;
use super::replicas::{Replicator, StemShortages};
use super::scrub::Scrubber;
use super::stored::{StoredStem, stored_stems};
use super::versions::KeptVersions;
use super::views::{HeldItem, items_kept_as, summaries, summary};
use crate::cluster::{ClusterLink, KeeperChoice, LedgerSyncState};
use crate::error::KeepError;
use crate::ledger::{DAMAGED_LEDGER, ItemSelection, Requester, SiteLedger};
use crate::storage::KeepStorage;

/// Estimated ledger growth in bytes for one command, excluding the entries for its files.
const LEDGER_BYTES_PER_COMMAND: u64 = 32 << 10;
/// Estimated ledger growth in bytes for each file that a command adds.
const LEDGER_BYTES_PER_FILE: u64 = 1536;
/// How long startup waits for the first scan for lost files.
const FIRST_SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum ledger size at which startup waits for the initial scan for lost files. Scanning a larger ledger would take longer than the
/// timeout, so waiting would be pointless.
const MAX_AWAITED_LEDGER_SIZE: usize = 50_000;

/// The service that manages the kept (eviction-protected) files of a node or its cluster.
#[derive(Debug)]
pub struct Keeps {
    pub(crate) ledger: Arc<SiteLedger>,
    pub(crate) records: RecordCache,
    pub(crate) responses: ResponseStore,
    pub(super) losses: KnownLosses,
    pub(super) members: Arc<MemberCaches>,
    /// Replicates kept files between cluster members. `None` on a standalone node.
    pub(super) replicator: Option<Arc<Replicator>>,
    pub(super) scrubber: Scrubber,
    /// Makes a command's free-space check and the reservation of that space atomic with respect to other commands.
    reservation_lock: Mutex<()>,
    leases: Arc<LocalLeases>,
    /// Bounds the files that imports and repairs read back at once in a cluster.
    pub(super) read_back_permits: Semaphore,
}

impl Keeps {
    /// The number of files that a cluster checks concurrently. Each has a long call at every member, and clients need calls too.
    pub(crate) const CLUSTER_CONCURRENT_CHECKS: usize = 4;

    pub(crate) async fn open(ledger: Arc<SiteLedger>) -> Arc<Self> {
        let members = Arc::new(MemberCaches {
            storage: ledger.copy.storage.clone(),
            ledger: ledger.clone(),
            proxy: OnceLock::new(),
            imported_stems: parking_lot::Mutex::default(),
        });
        let replicator = Replicator::start(&members).await;
        Arc::new(Self {
            responses: ledger.responses.clone(),
            losses: KnownLosses::default(),
            records: RecordCache::new(ledger.clone()),
            leases: LocalLeases::new(ledger.clone()),
            scrubber: Scrubber::new(ledger.copy.storage.clone()),
            ledger,
            members,
            replicator,
            reservation_lock: Mutex::default(),
            read_back_permits: Semaphore::new(Self::CLUSTER_CONCURRENT_CHECKS),
        })
    }

    /// Returns a report for each keep (a named set of files protected from eviction) that has lost files.
    pub fn losses(&self) -> Vec<KeepLoss> {
        let mut losses = self.losses.all();
        losses.retain(|loss| self.contains(&loss.name));
        losses
    }

    /// Returns the name of each keep (a named set of files protected from eviction) that has too few replicas, with details of the
    /// shortage.
    pub fn shortages(&self) -> Vec<(String, ReplicaShortage)> {
        let shortages = self.all_shortages();
        shortages
            .iter()
            .filter(|(name, _)| self.contains(name))
            .map(|(name, shortage)| (name.clone(), *shortage))
            .collect()
    }

    /// Returns the longest time that any kept object on this node has gone without being verified on disk.
    pub fn oldest_check_age(&self) -> Duration {
        if self.ledger.protects_any() { self.scrubber.oldest_age() } else { Duration::ZERO }
    }

    /// Whether this member has missed changes to the cluster's ledger and must catch up.
    pub fn is_behind(&self) -> bool {
        self.ledger.is_behind()
    }

    /// Moves the kept files of a member that is about to be removed to the other voters. Returns when copying has finished.
    ///
    /// # Errors
    /// The member is reachable, and has files that the other voters could not take over.
    #[inline(never)]
    pub fn drain(&self, member: u64) -> BoxFuture<'_, Result<(), KeepError>> {
        Box::pin(async move {
            match &self.replicator {
                Some(replicator) => replicator.drain(member).await,
                None => Ok(()),
            }
        })
    }

    /// Waits until this member has fetched the replicas assigned to it, or has made no progress for a minute. Cancel-safe.
    #[inline(never)]
    pub fn fetch_assigned_replicas(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(replicator) = &self.replicator {
                replicator.fetch_assigned_replicas().await;
            }
        })
    }

    /// Waits briefly for the first scan for lost files, so that a starting node does not report a wrong health status.
    pub async fn wait_for_first_scan(&self) {
        if self.ledger.protects_any() && self.ledger.read().size() <= MAX_AWAITED_LEDGER_SIZE {
            let mut losses = self.losses.local.subscribe();
            drop(timeout(FIRST_SCAN_TIMEOUT, losses.wait_for(Option::is_some)).await);
        }
    }

    /// Returns a view for looking up whether and how long artifacts are kept. Reuse the view for many lookups.
    pub fn versions(&self) -> KeptVersions {
        KeptVersions::new(self.ledger.clone(), self.all_shortages())
    }

    /// Lists all keeps (named sets of files protected from eviction), sorted by name.
    pub fn list(&self) -> KeepList {
        let mut keeps = summaries(self.ledger.read().items().map(|(_, item)| item));
        let shortages = self.all_shortages();
        for keep in &mut keeps {
            keep.shortage = shortages.get(&keep.name).copied();
        }
        KeepList { keeps, ..KeepList::default() }
    }

    /// Returns a summary of the kept version or path with exactly this name. The `shortage` field is not filled in.
    pub(crate) fn find(&self, name: &str) -> Option<KeepSummary> {
        let ledger = self.ledger.read();
        Some(items_kept_as(&ledger, name))
            .filter(|items| !items.is_empty())
            .map(|items| summary(name, &items))
    }

    /// Ends the eviction protection of `name`, which is an exact version, a path, or the name that the operator originally typed. If `lock`
    /// is set, ends only the protection for the lock file with that digest. Returns summaries of the affected entries as they were before
    /// this call. An own version stays kept for as long as its publisher has asked.
    ///
    /// # Errors
    /// Fails if the change cannot be written to the cache or committed by the cluster.
    #[inline(never)]
    pub fn release<'a>(
        &'a self,
        name: &'a str,
        lock: Option<&'a str>,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<KeepList, KeepError>> {
        Box::pin(async move {
            self.ledger.require_current().await?;
            if lock.is_none() {
                self.hand_over_holds(name).await?;
            }
            let (command, released) = {
                let ledger = self.ledger.read();
                let selectors = holds_released_by(&ledger, &redacted(name), lock);
                let ids: BTreeSet<_> = selectors
                    .iter()
                    .map(|(HoldSelector::Item(id) | HoldSelector::One(id, _))| id)
                    .collect();
                let keeps = summaries(ids.into_iter().filter_map(|id| ledger.item(id)));
                let mut command = Command::Release(selectors);
                ledger.spare_own_holds(&mut command, now_ms());
                let mut tags = ledger.tag_changes(&command);
                if let Some(tag) = name.parse().ok().as_ref().and_then(tag_in) {
                    tags.expect_removal(tag);
                }
                (command, KeepList { keeps, tags, warnings: Vec::new() })
            };
            if command != Command::Release(Vec::new()) {
                self.ledger
                    .commit(requester.stamp(now_ms()), Action::Commit(None, command))
                    .await?;
                if name == DAMAGED_LEDGER {
                    self.ledger.confirm().await;
                }
            }
            Ok(released)
        })
    }
}

/// The steps of a command that adds files.
impl Keeps {
    /// Takes a lease, which registers `files` in the ledger as in use by a running command.
    ///
    /// # Errors
    /// [`KeepError::NoSpace`] if the files are to be protected, and do not fit.
    pub(crate) async fn begin_lease(
        &self,
        requester: &Requester,
        phase: LeasePhase,
        files: Vec<File>,
    ) -> Result<CommandLease, KeepError> {
        let needs_space = phase == LeasePhase::Storing && !files.is_empty();
        let reservation_guard = self.reservation_lock.lock().await;
        self.check_capacity(phase, &files).await?;
        let lease = self
            .leases
            .begin(requester, phase, files)
            .await
            .map_err(|error| self.members.explain_no_space(error))?;
        drop(reservation_guard);
        if let Some(replicator) = self.replicator.as_ref().filter(|_| needs_space) {
            lease.renew_during(replicator.reserve_space()).await;
        }
        Ok(lease)
    }

    pub(crate) fn resume_lease(&self, requester: &Requester, id: LeaseId) -> CommandLease {
        self.leases.resume(requester, id)
    }

    /// Releases the leases (temporary file protections) that aborted commands left on this node. Otherwise they would block `rm` and
    /// eviction until they expire.
    pub(crate) async fn end_abandoned_leases(&self) -> Result<(), KeepError> {
        let abandoned_leases =
            self.reservation_lock.try_lock().map(|_guard| self.leases.abandoned());
        if let Some(leases) = abandoned_leases.ok().filter(|leases| !leases.is_empty()) {
            self.ledger
                .commit(
                    Requester::default().stamp(now_ms()),
                    Action::Commit(None, Command::Expire(leases)),
                )
                .await?;
        }
        Ok(())
    }

    /// Adds `files` to the running command's `lease`. In a cluster, files that the lease protects from eviction are also replicated. The
    /// call then waits until each stored file has a majority of its replicas, and returns the files that still lack some replicas.
    ///
    /// # Errors
    /// Fails if a file listed in `keys_with_bodies` is no longer stored, or if too few members have confirmed a file.
    pub(crate) async fn lease_and_replicate(
        &self,
        lease: &CommandLease,
        files: &[&File],
        keys_with_bodies: &BTreeSet<&Text>,
    ) -> Result<StemShortages, KeepError> {
        let uncovered_files = lease.uncovered_files(files.iter().copied());
        let required_files: Vec<_> =
            files.iter().copied().filter(|file| keys_with_bodies.contains(&file.key)).collect();
        let phase = lease.phase()?;
        if let Some(replicator) =
            self.replicator.as_ref().filter(|_| phase != LeasePhase::Unprotected)
        {
            self.extend_lease(lease, LeasePhase::Copying, uncovered_files).await?;
            return replicator.replicate(lease.id, files, &required_files).await;
        }
        if !uncovered_files.is_empty() {
            self.extend_lease(lease, phase, uncovered_files).await?;
            // Check again that the files are stored. They were looked up before the lease covered them, so they may have been evicted
            // since.
            if let Some(lost_stem) = self
                .lost_everywhere(required_files.into_iter().flat_map(stored_stems).collect())
                .await
                .first()
            {
                return Err(KeepError::file_is_gone(lost_stem.file.host_and_path().1));
            }
        }
        Ok(StemShortages::default())
    }

    /// Computes which members should store the files of an import. Files that are protected from eviction are included automatically, and
    /// `unkept_files` lists the import's other files. Returns `None` on a standalone node.
    pub(crate) async fn import_placement(
        &self,
        unkept_files: Vec<File>,
    ) -> Option<Box<dyn ImportPlacement>> {
        Some(self.replicator.as_ref()?.import_placement(unkept_files).await)
    }

    /// Recomputes which keeps have too few replicas. Call this after a ledger commit, so that the result includes newly kept artifacts.
    pub(crate) async fn update_shortages(&self) {
        if let Some(replicator) = &self.replicator {
            replicator.update_shortages().await;
        }
    }

    /// Waits until each other member has responded or been marked unreachable. Times out after some seconds.
    pub(crate) async fn detect_unreachable(&self) {
        self.members.detect_unreachable().await;
    }

    /// Waits, with a short timeout, until the responses that clients have received are stored.
    pub(crate) async fn wait_for_writes(&self) {
        self.members.wait_for_writes().await;
    }

    pub(super) async fn extend_lease(
        &self,
        lease: &CommandLease,
        phase: LeasePhase,
        files: Vec<File>,
    ) -> Result<(), KeepError> {
        let needs_space = phase == LeasePhase::Storing && !files.is_empty();
        let reservation_guard = self.reservation_lock.lock().await;
        self.check_capacity(phase, &files).await?;
        lease.renew(phase, files).await.map_err(|error| self.members.explain_no_space(error))?;
        drop(reservation_guard);
        if let Some(replicator) = self.replicator.as_ref().filter(|_| needs_space) {
            lease.renew_during(replicator.reserve_space()).await;
        }
        Ok(())
    }

    /// Checks that there is room for `files`. Checks them together, so that the error message can suggest a cache size that fits them all.
    pub(crate) async fn check_capacity(
        &self,
        phase: LeasePhase,
        files: &[File],
    ) -> Result<(), KeepError> {
        let ledger_bytes = LEDGER_BYTES_PER_COMMAND + files.len() as u64 * LEDGER_BYTES_PER_FILE;
        let capacity_error = match &self.replicator {
            _ if files.is_empty() => None,
            _ if phase == LeasePhase::Unprotected => {
                self.members.records_capacity_error(ledger_bytes).await
            }
            Some(replicator) => return replicator.check_capacity(files).await,
            None => match self.extra_claim_bytes(files) {
                0 => None,
                extra_bytes => {
                    self.members.capacity_error(extra_bytes.saturating_add(ledger_bytes)).await
                }
            },
        };
        capacity_error.map_or(Ok(()), |message| Err(KeepError::NoSpace(message)))
    }

    /// Returns how many more bytes the cache must reserve to keep `files`, beyond the existing reservations.
    fn extra_claim_bytes(&self, files: &[File]) -> u64 {
        let mut stems = BTreeMap::<_, u64>::new();
        for (stem, bytes) in files.iter().flat_map(File::keys) {
            let max_bytes = stems.entry(stem).or_default();
            *max_bytes = bytes.max(*max_bytes);
        }
        let region_size = self.storage().disks.region_size();
        let claim_of = |bytes: u64| Disks::claim_of(region_size, bytes.min(u64::MAX / 2));
        let ledger = self.ledger.read();
        let extra_bytes = stems.into_iter().map(|(stem, bytes)| {
            claim_of(bytes).saturating_sub(ledger.claim(stem).map_or(0, claim_of))
        });
        extra_bytes.fold(0, u64::saturating_add)
    }
}

/// Access to the node and its cluster.
impl Keeps {
    /// Sets the proxy, once the node has routes.
    pub(crate) fn set_proxy(&self, proxy: &Arc<Proxy>) {
        self.members.proxy.get_or_init(|| proxy.clone());
        self.ledger.set_proxy(proxy);
    }

    /// Returns the node's proxy, or `None` if the node has no routes.
    pub(crate) fn proxy(&self) -> Option<&Arc<Proxy>> {
        self.members.proxy.get()
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        self.proxy().map(|proxy| proxy.routes.load_full()).unwrap_or_default()
    }

    /// Returns the handle to the cluster, or `None` on a standalone node.
    pub(crate) fn cluster(&self) -> Option<&Arc<dyn ClusterLink>> {
        self.ledger.cluster()
    }

    pub(crate) fn is_kept_anywhere(&self, stem: &str) -> bool {
        self.responses.is_kept_anywhere(stem)
    }

    pub(crate) fn storage(&self) -> &KeepStorage {
        &self.members.storage
    }

    /// Returns a summary of the stored responses under each stem (key prefix), merged over all reachable members.
    pub(crate) async fn contents(&self, stems: &[String]) -> Vec<StemSummary> {
        let mut contents = self.members.contents(stems).await;
        let Some(replicator) = &self.replicator else { return contents };
        for (stem, content) in stems.iter().zip(&mut contents) {
            if content.is_striped
                && content.part < Completeness::Body
                && !replicator.lacks_slices(stem).await
            {
                content.part = Completeness::Body;
            }
        }
        contents
    }

    /// Returns the files in `stems` that are lost, meaning that the reachable members together do not have a complete copy.
    pub(super) async fn lost_everywhere<'a>(
        &self,
        mut stems: Vec<StoredStem<'a>>,
    ) -> Vec<StoredStem<'a>> {
        let mut contents = self
            .contents(
                &stems.iter().map(|stored_stem| stored_stem.stem.to_string()).collect::<Vec<_>>(),
            )
            .await
            .into_iter();
        stems.retain(|stored_stem| {
            contents.next().is_none_or(|content| !stored_stem.is_stored_in(&content))
        });
        stems
    }

    /// Collects the kept keys that carry the purge tag `tag` from all reachable members.
    pub(crate) async fn tagged_keys(&self, tag: &str) -> Vec<String> {
        self.members.tagged_keys(tag).await
    }

    /// Whether hashing assigns `stem`, a file's key or a background task's name, to this member. The assigned member monitors and repairs
    /// the file, or runs the task. Always `true` on a standalone node.
    pub(super) fn owns(&self, stem: &str) -> bool {
        self.cluster()
            .is_none_or(|cluster| cluster.keeper(stem, KeeperChoice::VotersFirst).is_none())
    }

    /// Whether this node should run the background task `task_name` now: the task is assigned to this node, and the node's ledger is up to
    /// date.
    pub(crate) fn should_run_task(&self, task_name: &str) -> bool {
        self.owns(task_name)
            && self.ledger.sync_state() == LedgerSyncState::Current
            && self.cluster().is_none_or(|cluster| {
                cluster.may_serve() && self.responses.missed_purge_count().is_none()
            })
    }

    /// Returns the next eviction-protected version or path in `selection` after the ID `previous_id`, or the first one if `previous_id` is
    /// `None`.
    pub(super) fn next_held_item(
        &self,
        selection: &ItemSelection,
        previous_id: Option<&ItemId>,
    ) -> Option<HeldItem> {
        HeldItem::next_after(&self.ledger.read(), selection, previous_id)
    }

    /// Iterates over the stems (key prefixes) of all kept files, locking the ledger for one item at a time. May yield duplicates.
    pub(super) fn held_stems(&self) -> impl Iterator<Item = Text> {
        let selection = ItemSelection::All;
        let first = self.next_held_item(&selection, None);
        let items = successors(first, move |item| self.next_held_item(&selection, Some(&item.id)));
        items.flat_map(|item| item.files).flat_map(|file| [file.blob, Some(file.key)]).flatten()
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        !items_kept_as(&self.ledger.read(), name).is_empty()
    }

    fn all_shortages(&self) -> Arc<BTreeMap<String, ReplicaShortage>> {
        self.replicator.as_ref().map(|replicator| replicator.shortages()).unwrap_or_default()
    }
}
