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

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use straightway_cluster::timer::next_check;
use straightway_proxy::Routes;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::plan::{JobOutcome, POLL_INTERVAL, SiteConditions, WatchInputs, WatchJob, WatchPlan};
pub(super) use self::refetch::{RefetchCause, refetch};
use super::service::Keeps;

/// How often a cluster member looks for due checks and repairs of kept files while it is idle or keeps nothing.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Counts the routing tables that the node has had.
#[derive(Default)]
struct ReloadCounter {
    routes: Weak<Routes>,
    count: u64,
}

/// Checks kept files, reports and repairs losses, and moves replicas. Runs until the future is dropped.
pub(crate) async fn watch(keeps: &Keeps) {
    let ledger_copy = &keeps.ledger.copy;
    let mut reloads = ReloadCounter::default();
    let mut plan = WatchPlan::new(
        Instant::now(),
        read_inputs(keeps, &mut reloads),
        keeps.storage().disks.was_always_single_disk(),
    );
    let mut jobs = FuturesUnordered::new();
    let mut refetch_handle = None::<AbortHandle>;
    loop {
        let edited = ledger_copy.take_edited();
        let edited = census::with_affected_versions(&ledger_copy.read(), edited);
        plan.observe(Instant::now(), read_inputs(keeps, &mut reloads), edited);
        if let Some(refetch_handle) = refetch_handle.take_if(|_| plan.should_cancel_refetch()) {
            refetch_handle.abort();
        }
        for job in plan.start_due_jobs(Instant::now()) {
            let is_refetch = matches!(job, WatchJob::Refetch(..));
            let (job_future, handle) = abortable(Box::pin(run_job(keeps, job)));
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
                () if keeps.cluster().is_some() => {
                    sleep_until(next_check(IDLE_POLL_INTERVAL)).await;
                }
                // A ledger without keeps still has imports and own names, so it is scrubbed too.
                () => _ = timeout(time_to_scrub, ledger_copy.wait_until_protecting()).await,
            }
        };
        tokio::select! {
            Some(outcome) = jobs.next() => {
                if plan.finish(Instant::now(), outcome.unwrap_or(JobOutcome::Cancelled)) {
                    let routes = keeps.routes();
                    let losses = plan.damaged().filter_map(|(damage, has_refetch_failed)| report::loss_of(&routes, damage, has_refetch_failed));
                    keeps.losses.local.send_replace(Some(losses.collect()));
                }
            }
            () = pause => {}
        }
    }
}

async fn run_job(keeps: &Keeps, job: WatchJob) -> JobOutcome {
    let started_at = Instant::now();
    match job {
        WatchJob::LossScan(scan) => {
            // A change holds the lock until it has deleted its files. An earlier trial would still get them, and is not repeated.
            drop(keeps.ledger.copy.freeze().await);
            let started_at = Instant::now();
            let step = census::scan_for_damage(keeps, &scan)
                .await
                .inspect_err(|error| tracing::debug!(%error, "the scan for lost files failed"))
                .unwrap_or_default();
            JobOutcome::LossScan { scan, step, took: started_at.elapsed() }
        }
        WatchJob::Refetch(id, damage, attempts) => {
            JobOutcome::Refetch(id, refetch::attempt(keeps, &damage, attempts).await)
        }
        WatchJob::Replicate => {
            let mut listing = Duration::ZERO;
            let report = match &keeps.replicator {
                Some(replicator) => replicator.run_pass(None, &mut listing).await,
                None => crate::cluster::ReplicationPassReport::default(),
            };
            JobOutcome::Replicate { report, listing }
        }
        WatchJob::PollMembers => {
            let losses = keeps.members.losses_of_others().await;
            *keeps.losses.remote.lock() = losses;
            JobOutcome::PollMembers
        }
        WatchJob::Scrub => {
            if let Err(error) = keeps.ledger.mend().await {
                tracing::warn!(%error, "the stored ledger cannot be checked or mended; check the disk");
            }
            let listing = keeps.scrubber.run_round(keeps.held_stems()).await;
            // Only a standalone node deletes obsolete slices here. On a cluster member, the replication passes delete them.
            if listing.is_ok() && keeps.cluster().is_none() {
                census::drop_replaced_slices(keeps).await;
            }
            let log_postponed =
                |error: &_| tracing::debug!(%error, "some kept files are checked later");
            JobOutcome::Scrub {
                listing: listing.inspect_err(log_postponed).ok(),
                took: started_at.elapsed(),
            }
        }
        WatchJob::DropReplacedSlices => {
            census::drop_replaced_slices(keeps).await;
            JobOutcome::DropReplacedSlices
        }
    }
}

fn read_inputs(keeps: &Keeps, reloads: &mut ReloadCounter) -> WatchInputs {
    if let Some(proxy) = keeps.proxy() {
        let routes = Arc::downgrade(&proxy.routes.load_full());
        reloads.count += u64::from(!routes.ptr_eq(&reloads.routes));
        reloads.routes = routes;
    }
    let ledger_copy = &keeps.ledger.copy;
    let disks = &keeps.storage().disks;
    let stats = disks.stats();
    let replicator = keeps.replicator.as_ref();
    let reachable_members = keeps.cluster().filter(|cluster| cluster.may_serve()).map(|cluster| {
        cluster.members().into_iter().filter(|member| cluster.answers(*member)).collect()
    });
    let conditions = SiteConditions {
        disk_mask: disks.active_mask(),
        fault_count: stats.checksum_failures + stats.io_errors,
        reload_count: reloads.count,
        reachable_members,
        voters: replicator.map(|replicator| replicator.voters()).unwrap_or_default(),
    };
    let ledger_version = (ledger_copy.read().last_change_number(), ledger_copy.revision.count());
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
