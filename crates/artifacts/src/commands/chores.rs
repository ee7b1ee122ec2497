//! Background maintenance of the ledger, the list of kept and imported versions. It ends expired eviction protection, records mirror
//! addresses, creates missing file lists for kept versions, and forgets fully evicted versions. In a cluster, one member does this work. In
//! addition, each member frees the blobs that an `rm` left behind because a member was unreachable.
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use straightway_cluster::timer::next_check;
use straightway_ledger::{Action, Command, Discard, Expiry, ExpiryTracker, ItemId, Removal};
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::RecordReason;
use straightway_proxy::clock::now_ms;
use straightway_proxy::transfer::BundleOperator;
use tokio::time::{Instant, sleep, sleep_until};

use super::evicted::EvictedVersions;
use super::records::{LedgerAdditions, RecordWriter};
use crate::error::KeepError;
use crate::keep::{Keeps, Leases, MemberCaches};
use crate::ledger::{Requester, SiteLedger, address_changes};
use crate::proxy_slot::ProxySlot;
use crate::search::Finder;

/// The key that is hashed to choose the member responsible for background maintenance.
const MAINTENANCE_KEY: &str = "records";
const CLEANUP_INTERVAL: Duration = Duration::from_hours(1);
/// How often a member checks whether it has become responsible for background maintenance.
const MAINTENANCE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a member checks whether all members are reachable, which is required to free the blobs of removed artifacts.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the node checks for expired keeps and leases, both of which protect files from eviction.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Makes the changes of the ledger that no operator asks for.
#[derive(Debug)]
pub(crate) struct Chores {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    members: Arc<MemberCaches>,
    leases: Arc<Leases>,
    finder: Arc<Finder>,
    records: Arc<RecordWriter>,
    evicted: Arc<EvictedVersions>,
}

impl Chores {
    pub(crate) fn new(
        keeps: &Keeps,
        finder: &Arc<Finder>,
        records: &Arc<RecordWriter>,
        evicted: &Arc<EvictedVersions>,
    ) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            members: keeps.members.clone(),
            leases: keeps.leases.clone(),
            finder: finder.clone(),
            records: records.clone(),
            evicted: evicted.clone(),
        }
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(
            Box::pin(self.run_expiry()),
            Box::pin(self.run_ledger_cleanup()),
            Box::pin(self.watch_members()),
            Box::pin(self.track_mirror_addresses())
        );
    }

    async fn run_expiry(&self) {
        let ledger = &self.ledger;
        let mut ledger_changes = ledger.copy.change_sender.subscribe();
        let mut expiry_watch = ExpiryTracker::default();
        let started_at = Instant::now();
        let mut next_look = started_at;
        loop {
            while !ledger.read().has_deadlines() {
                drop(ledger_changes.changed().await);
            }
            sleep_until(next_check(EXPIRY_CHECK_INTERVAL)).await;
            if let Err(error) = self.leases.end_abandoned().await {
                tracing::debug!(%error, "the lease of a command that has left has not ended yet");
            }
            if !self.members.should_run_task(MAINTENANCE_KEY) {
                expiry_watch = ExpiryTracker::default();
                continue;
            }
            if Instant::now() < next_look {
                continue;
            }
            if expiry_watch.due(&ledger.read(), now_ms(), started_at.elapsed()).is_empty() {
                next_look = Instant::now() + expiry_watch.pause();
                continue;
            }
            // Check again against the median of the members' clocks, so that one fast clock cannot expire entries early.
            let clocks_ms = ledger.member_clocks_ms().await;
            let time_ms =
                clocks_ms.get(clocks_ms.len().saturating_sub(1) / 2).copied().unwrap_or_default();
            let due_expiries = expiry_watch.due(&ledger.read(), time_ms, started_at.elapsed());
            if let Err(error) = self.commit_expiries(due_expiries, time_ms).await {
                tracing::debug!(%error, "holds and leases that are over have not ended yet");
                sleep(MAINTENANCE_CHECK_INTERVAL).await;
            }
        }
    }

    async fn commit_expiries(
        &self,
        due_expiries: Vec<Expiry>,
        time_ms: u64,
    ) -> Result<(), KeepError> {
        if due_expiries.is_empty() {
            return Ok(());
        }
        let action = Action::Commit(None, Command::Expire(due_expiries.clone()));
        let released_items =
            self.ledger.commit(Requester::default().stamp(time_ms), action).await?.released;
        for expiry in due_expiries {
            match expiry {
                Expiry::Hold(id, hold) if released_items.contains(&id) => {
                    tracing::info!(name = %hold.name, "a keep has ended, because its time is over");
                }
                Expiry::Hold(..) => {}
                Expiry::Lease(lease, _) => tracing::info!(
                    lease = lease.0,
                    "the lease of a command has ended, because it was not renewed"
                ),
            }
        }
        Ok(())
    }

    fn note_members(&self, members: &[u64]) {
        if let Some(proxy) = self.proxy.get() {
            proxy.pulls().record_members(members);
        }
    }

    /// Periodically passes the cluster's member list to the download statistics. Also finishes deferred cleanup. If an artifact was removed
    /// while a member was unreachable, this frees its unused blobs once all members are reachable again.
    async fn watch_members(&self) {
        let Some(cluster) = self.ledger.cluster() else { return self.note_members(&[]) };
        let unnamed_blobs = &self.ledger.unnamed_blobs;
        let mut interval = REMOVAL_CHECK_INTERVAL;
        loop {
            sleep_until(
                next_check(REMOVAL_CHECK_INTERVAL)
                    + interval.saturating_sub(REMOVAL_CHECK_INTERVAL),
            )
            .await;
            let members = cluster.members();
            self.note_members(&members);
            if !members.into_iter().all(|member| cluster.answers(member)) {
                continue;
            }
            let blobs = unnamed_blobs.take();
            if !blobs.is_empty()
                && let Err(error) = self.free_unreferenced_blobs(&blobs).await
            {
                tracing::debug!(%error, "the files of removed artifacts are not freed yet");
                unnamed_blobs.add(blobs);
                interval = CLEANUP_INTERVAL.min(2 * interval);
            } else {
                interval = REMOVAL_CHECK_INTERVAL;
            }
        }
    }

    /// Removes each blob in `blobs` that no stored URL on any member refers to.
    ///
    /// # Errors
    /// A member does not answer.
    async fn free_unreferenced_blobs(&self, blobs: &BTreeSet<String>) -> Result<(), KeepError> {
        let blobs = blobs.clone();
        let (unreferenced_blobs, missing_members) =
            self.finder.with_inventory(|inventory| inventory.unreferenced_blobs(blobs)).await?;
        if let Some(member) = missing_members.into_iter().next() {
            return Err(KeepError::MemberUnreachable(member.reason));
        }
        let discards =
            unreferenced_blobs.iter().map(|blob| Discard::Stem(blob.as_str().into())).collect();
        let command = Command::Remove(Removal { discards, ..Removal::default() });
        let stamp = Requester::default().stamp(now_ms());
        self.ledger.commit(stamp, Action::Commit(None, command)).await.map(drop)
    }

    async fn track_mirror_addresses(&self) {
        let ledger = &self.ledger;
        loop {
            let changes = address_changes(&ledger.read(), &self.proxy.routes());
            if !changes.is_empty()
                && self.members.should_run_task(MAINTENANCE_KEY)
                && ledger.are_peers_current().await
            {
                for command in changes {
                    if let Err(error) = ledger
                        .commit(Requester::default().stamp(now_ms()), Action::Commit(None, command))
                        .await
                    {
                        tracing::debug!(%error, "the ledger does not know the new address of a mirror yet");
                    }
                }
            }
            sleep_until(next_check(MAINTENANCE_CHECK_INTERVAL)).await;
        }
    }

    async fn run_ledger_cleanup(&self) {
        let log_error = |error: KeepError| tracing::debug!(%error, "the ledger is not tidied yet");
        loop {
            while !self.members.should_run_task(MAINTENANCE_KEY)
                || !self.ledger.are_peers_current().await
            {
                sleep_until(next_check(MAINTENANCE_CHECK_INTERVAL)).await;
            }
            self.create_missing_records().await.unwrap_or_else(log_error);
            self.ledger.drop_legacy_keeps().await.unwrap_or_else(log_error);
            sleep(CLEANUP_INTERVAL).await;
            if self.members.should_run_task(MAINTENANCE_KEY) {
                self.evicted.forget().await.unwrap_or_else(log_error);
            }
        }
    }

    /// Creates the missing records (file lists and metadata) of kept versions. A record is missing if the version was kept before its files
    /// were stored, or was kept by an earlier release that wrote no records.
    async fn create_missing_records(&self) -> Result<(), KeepError> {
        let ledger = &self.ledger;
        let since = ledger.read().last_change_number();
        let has_records =
            |name: &ArtifactName| name.kind.record_kind().is_some() && name.version.is_some();
        let unrecorded_items: Vec<(ItemId, ArtifactName)> = (ledger.read().items())
            .filter(|(_, item)| !item.is_recorded())
            .filter_map(|(id, item)| {
                Some((id.clone(), item.holds().next()?.name.parse().ok().filter(has_records)?))
            })
            .collect();
        let names = unrecorded_items.iter().map(|(_, name)| name.clone()).collect();
        let mut path_items = HashMap::<_, Vec<_>>::new();
        for (id, name) in unrecorded_items.iter().filter(|(id, _)| id.repository().is_none()) {
            path_items
                .entry((name.kind.about().name, name.version.clone()))
                .or_default()
                .push((id, name));
        }
        let mut additions = LedgerAdditions::default();
        for (route, record) in
            self.records.build_records(&BundleOperator::default(), names, &BTreeSet::new()).await?
        {
            let mut candidates = path_items
                .get(&(record.kind.name(), Some(record.version.clone())))
                .into_iter()
                .flatten();
            let replaced_item = candidates
                .find(|(_, name)| name.selects(&record.repository))
                .map(|(id, _)| (*id).clone());
            additions.add_record(&ledger.read(), &route, record, RecordReason::Kept).takes_over =
                replaced_item;
        }
        self.records.commit_records(additions, since, &Requester::default()).await
    }
}
