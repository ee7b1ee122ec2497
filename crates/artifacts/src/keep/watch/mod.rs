//! The background loop that monitors kept (eviction-protected) files and repairs losses.
//!
//! ```text
//!   circumstances, edited items --> the plan --> jobs, side by side --> outcomes --> the plan --> health
//! ```
//!
//! | file | job |
//! |---|---|
//! | `census.rs` | finds the kept files that no member has, and the versions that clients do not get |
//! | `plan.rs` | decides what is due. It does no I/O, and reads no clock |
//! | `refetch.rs` | fetches lost files from their origins |
//! | `report.rs` | what health says about them |
//!
//! The jobs run concurrently, so a slow origin or a long copy does not delay the health report.
mod census;
mod plan;
mod refetch;
mod report;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use straightway_cluster::timer::next_check;
use straightway_ledger::File;
use straightway_proxy::Routes;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(super) use self::census::LossScanner;
use self::plan::{JobOutcome, POLL_INTERVAL, SiteConditions, WatchInputs, WatchJob, WatchPlan};
pub(crate) use self::refetch::Refetcher;
use super::losses::KnownLosses;
use super::members::MemberCaches;
use super::replicas::Replicator;
use super::scrub::Scrubber;
use crate::ledger::{ItemSelection, SiteLedger};
use crate::proxy_slot::ProxySlot;

/// How often a cluster member looks for due checks and repairs of kept files while it is idle or keeps nothing.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Counts the routing tables that the node has had.
#[derive(Default)]
struct ReloadCounter {
    routes: Weak<Routes>,
    count: u64,
}

/// Runs the jobs that the plan finds due.
#[derive(Debug)]
pub(crate) struct Watcher {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) proxy: ProxySlot,
    pub(super) members: Arc<MemberCaches>,
    pub(super) replicator: Option<Arc<Replicator>>,
    pub(super) losses: Arc<KnownLosses>,
    pub(super) scrubber: Arc<Scrubber>,
    pub(super) scanner: LossScanner,
    pub(super) refetcher: Arc<Refetcher>,
}

impl Watcher {
    /// Checks kept files, reports and repairs losses, and moves replicas. Runs until the future is dropped.
    pub(crate) async fn run(&self) {
        let ledger_copy = &self.ledger.copy;
        let mut reloads = ReloadCounter::default();
        let mut plan = WatchPlan::new(
            Instant::now(),
            self.read_inputs(&mut reloads),
            self.ledger.copy.storage.disks.was_always_single_disk(),
        );
        let mut jobs = FuturesUnordered::new();
        let mut refetch_handle = None::<AbortHandle>;
        loop {
            let edited = ledger_copy.take_edited();
            let edited = census::with_affected_versions(&ledger_copy.read(), edited);
            plan.observe(Instant::now(), self.read_inputs(&mut reloads), edited);
            if let Some(refetch_handle) = refetch_handle.take_if(|_| plan.should_cancel_refetch()) {
                refetch_handle.abort();
            }
            for job in plan.start_due_jobs(Instant::now()) {
                let is_refetch = matches!(job, WatchJob::Refetch(..));
                let (job_future, handle) = abortable(Box::pin(self.run_job(job)));
                if is_refetch {
                    refetch_handle = Some(handle);
                }
                jobs.push(job_future);
            }
            let is_idle = plan.is_idle_member(Instant::now());
            let time_to_scrub = plan.time_to_scrub(Instant::now());
            let pause = async {
                match () {
                    () if ledger_copy.protects_any() && !is_idle => sleep(POLL_INTERVAL).await,
                    () if self.ledger.cluster().is_some() => {
                        sleep_until(next_check(IDLE_POLL_INTERVAL)).await;
                    }
                    // A ledger without keeps still has imports and own names, so it is scrubbed too.
                    () => _ = timeout(time_to_scrub, ledger_copy.wait_until_protecting()).await,
                }
            };
            tokio::select! {
                Some(outcome) = jobs.next() => {
                    if plan.finish(Instant::now(), outcome.unwrap_or(JobOutcome::Cancelled)) {
                        let routes = self.proxy.routes();
                        let losses = plan.damaged().filter_map(|(damage, has_refetch_failed)| report::loss_of(&routes, damage, has_refetch_failed));
                        self.losses.local.send_replace(Some(losses.collect()));
                    }
                }
                () = pause => {}
            }
        }
    }

    async fn run_job(&self, job: WatchJob) -> JobOutcome {
        let started_at = Instant::now();
        match job {
            WatchJob::LossScan(scan) => {
                // A change holds the lock until it has deleted its files. An earlier trial would still get them, and is not repeated.
                drop(self.ledger.copy.freeze().await);
                let started_at = Instant::now();
                let step = self
                    .scanner
                    .scan_for_damage(&scan)
                    .await
                    .inspect_err(|error| tracing::debug!(%error, "the scan for lost files failed"))
                    .unwrap_or_default();
                JobOutcome::LossScan { scan, step, took: started_at.elapsed() }
            }
            WatchJob::Refetch(id, damage, attempts) => {
                JobOutcome::Refetch(id, self.refetcher.attempt(&damage, attempts).await)
            }
            WatchJob::Replicate => {
                let mut listing = Duration::ZERO;
                let report = match &self.replicator {
                    Some(replicator) => replicator.run_pass(None, &mut listing).await,
                    None => crate::cluster::ReplicationPassReport::default(),
                };
                JobOutcome::Replicate { report, listing }
            }
            WatchJob::PollMembers => {
                let losses = self.members.losses_of_others().await;
                *self.losses.remote.lock() = losses;
                JobOutcome::PollMembers
            }
            WatchJob::Scrub => {
                if let Err(error) = self.ledger.mend().await {
                    tracing::warn!(%error, "the stored ledger cannot be checked or mended; check the disk");
                }
                let listing = self.scrubber.run_round(census::held_stems(&self.ledger)).await;
                // Only a standalone node deletes obsolete slices here. On a cluster member, the replication passes delete them.
                if listing.is_ok() && self.ledger.cluster().is_none() {
                    self.drop_replaced_slices().await;
                }
                let log_postponed =
                    |error: &_| tracing::debug!(%error, "some kept files are checked later");
                JobOutcome::Scrub {
                    listing: listing.inspect_err(log_postponed).ok(),
                    took: started_at.elapsed(),
                }
            }
            WatchJob::DropReplacedSlices => {
                self.drop_replaced_slices().await;
                JobOutcome::DropReplacedSlices
            }
        }
    }

    fn read_inputs(&self, reloads: &mut ReloadCounter) -> WatchInputs {
        if let Some(proxy) = self.proxy.get() {
            let routes = Arc::downgrade(&proxy.routes.load_full());
            reloads.count += u64::from(!routes.ptr_eq(&reloads.routes));
            reloads.routes = routes;
        }
        let ledger_copy = &self.ledger.copy;
        let disks = &self.ledger.copy.storage.disks;
        let stats = disks.stats();
        let replicator = self.replicator.as_ref();
        let reachable_members =
            self.ledger.cluster().filter(|cluster| cluster.may_serve()).map(|cluster| {
                cluster.members().into_iter().filter(|member| cluster.answers(*member)).collect()
            });
        let conditions = SiteConditions {
            disk_mask: disks.active_mask(),
            fault_count: stats.checksum_failures + stats.io_errors,
            reload_count: reloads.count,
            reachable_members,
            voters: replicator.map_or_default(|replicator| replicator.voters()),
        };
        let ledger_version =
            (ledger_copy.read().last_change_number(), ledger_copy.revision.count());
        let has_leases = !ledger_copy.read().leases().is_empty();
        WatchInputs {
            conditions,
            has_leases,
            ledger_version,
            store_count: stats.stores,
            shortage_count: replicator.map_or(0, |replicator| replicator.shortages().len()),
            is_member: replicator.is_some(),
            protects_any: ledger_copy.protects_any(),
            is_polled: replicator.is_some_and(|replicator| replicator.is_polled()),
        }
    }

    async fn drop_replaced_slices(&self) {
        let mut next_item = census::next_held_item(&self.ledger, &ItemSelection::All, None);
        while let Some(item) = next_item {
            let bodies = item.files.iter().flat_map(File::keys).filter(|(_, bytes)| *bytes > 0);
            for stem in bodies.map(|(stem, _)| stem).collect::<BTreeSet<_>>() {
                if !self.members.is_importing(stem) {
                    self.ledger.responses.drop_replaced_slices(stem, || false).await;
                }
                tokio::task::consume_budget().await;
            }
            next_item = census::next_held_item(&self.ledger, &ItemSelection::All, Some(&item.id));
        }
    }
}
