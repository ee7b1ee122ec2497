//! The background loop that monitors kept (eviction-protected) files and repairs losses.
//!
//! ```text
//!   circumstances, edited items --> the plan --> jobs, side by side --> outcomes --> the plan --> health
//! ```
//!
//! | file | job |
//! |---|---|
//! | `census.rs` | finds the kept files that no member has, and asks the inventory whether their versions are still complete |
//! | `plan.rs` | decides what is due. It does no I/O, and reads no clock |
//! | `refetch.rs` | fetches lost files from their origins |
//! | `report.rs` | what health says about them |
//!
//! The jobs run concurrently, so a slow origin or a long copy does not delay the health report.
mod census;
mod plan;
mod refetch;
mod report;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use straightway_cluster::timer::next_check;
use tokio::time::{Instant, sleep, sleep_until};

use self::census::CompleteAmong;
use self::plan::{JobOutcome, POLL_INTERVAL, SiteConditions, WatchInputs, WatchJob, WatchPlan};
pub(super) use self::refetch::refetch;
use super::service::Keeps;

/// The watch loop's polling interval on a cluster member that is idle or keeps nothing.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks kept files, reports and repairs losses, and moves replicas. Runs until the future is dropped.
pub(crate) async fn watch(keeps: &Keeps, complete_among: &CompleteAmong<'_>) {
    let copy = &keeps.ledger.copy;
    let mut plan =
        WatchPlan::new(Instant::now(), read_inputs(keeps), keeps.storage().disks.has_been_alone());
    let mut jobs = FuturesUnordered::new();
    let mut refetching = None::<AbortHandle>;
    loop {
        plan.observe(Instant::now(), read_inputs(keeps), copy.take_edited());
        if let Some(refetching) = refetching.take_if(|_| plan.should_cancel_refetch()) {
            refetching.abort();
        }
        for job in plan.start_due_jobs(Instant::now()) {
            let is_refetch = matches!(job, WatchJob::Refetch(..));
            let (running, handle) = abortable(Box::pin(run_job(keeps, complete_among, job)));
            if is_refetch {
                refetching = Some(handle);
            }
            jobs.push(running);
        }
        let is_idle = plan.is_idle_member(Instant::now());
        let pause = async {
            match () {
                () if copy.protects_any() && !is_idle => sleep(POLL_INTERVAL).await,
                () if keeps.cluster().is_some() => {
                    sleep_until(next_check(IDLE_POLL_INTERVAL)).await;
                }
                () => copy.wait_until_protecting().await,
            }
        };
        tokio::select! {
            Some(outcome) = jobs.next() => {
                if plan.finish(Instant::now(), outcome.unwrap_or(JobOutcome::Cancelled)) {
                    let routes = keeps.routes();
                    let losses = plan.damaged().filter_map(|(damage, is_unfetched)| report::loss_of(&routes, damage, is_unfetched));
                    keeps.members.losses.local.send_replace(Some(losses.collect()));
                }
            }
            () = pause => {}
        }
    }
}

async fn run_job(keeps: &Keeps, complete_among: &CompleteAmong<'_>, job: WatchJob) -> JobOutcome {
    let began = Instant::now();
    match job {
        WatchJob::Census(items) => {
            let damaged = census::scan_for_damage(keeps, complete_among, &items).await;
            JobOutcome::Census { items, damaged, took: began.elapsed() }
        }
        WatchJob::Refetch(id, damage, attempts) => {
            JobOutcome::Refetch(id, refetch::attempt(keeps, &damage, attempts).await)
        }
        WatchJob::Replicate => {
            let mut listing = Duration::ZERO;
            let report = match &keeps.replicas {
                Some(replicas) => replicas.run_pass(None, &mut listing).await,
                None => crate::cluster::PassReport::default(),
            };
            JobOutcome::Replicate { report, listing }
        }
        WatchJob::AskMembers => {
            let losses = keeps.members.losses_of_others().await;
            *keeps.members.losses.of_others.lock() = losses;
            JobOutcome::AskMembers
        }
        WatchJob::Scrub => {
            let listing = keeps.scrubber.run_round(keeps.held_stems()).await;
            // Only a standalone node deletes obsolete slices here. On a cluster member, the replication passes delete them.
            if listing.is_ok() && keeps.cluster().is_none() {
                census::drop_replaced_slices(keeps).await;
            }
            let postponed =
                |error: &_| tracing::debug!(%error, "some kept files are checked later");
            JobOutcome::Scrub {
                listing: listing.inspect_err(postponed).ok(),
                took: began.elapsed(),
            }
        }
        WatchJob::DropReplacedSlices => {
            census::drop_replaced_slices(keeps).await;
            JobOutcome::DropReplacedSlices
        }
    }
}

fn read_inputs(keeps: &Keeps) -> WatchInputs {
    let copy = &keeps.ledger.copy;
    let disks = &keeps.storage().disks;
    let stats = disks.stats();
    let replicas = keeps.replicas.as_ref();
    let answering = keeps.cluster().filter(|cluster| cluster.may_serve()).map(|cluster| {
        cluster.members().into_iter().filter(|member| cluster.answers(*member)).collect()
    });
    let surroundings = SiteConditions {
        disks: disks.arrangement(),
        faults: stats.checksum_failures + stats.io_errors,
        routes: keeps.proxy().map(|proxy| Arc::as_ptr(&proxy.routes.load()).addr()),
        answering,
        voters: replicas.map(|replicas| replicas.voters()).unwrap_or_default(),
    };
    let change = (copy.read().number(), copy.revision.count());
    WatchInputs {
        surroundings,
        change,
        stores: stats.stores,
        short_keeps: replicas.map_or(0, |replicas| replicas.shortages().len()),
        is_member: replicas.is_some(),
        protects_any: copy.protects_any(),
        is_polled: replicas.is_some_and(|replicas| replicas.is_polled()),
    }
}
