//! Takes a disk out of service if it fails or stalls while other disks work.
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use super::membership::format_with_source;
use super::set::{DiskSlot, Disks};
use crate::error::CacheError;

/// The number of consecutive failed health checks after which a disk is taken out of service. The threshold is high so that brief faults
/// are tolerated, because a removed disk loses all objects that are not protected from eviction.
pub(super) const MAX_FAILED_CHECKS: u32 = 30;
/// A disk fails its health check if an operation has been pending for this long. Each consecutive failure raises the threshold by one
/// second, so that the checks keep failing only if the same operation stays stuck.
const STALL_THRESHOLD: Duration = Duration::from_secs(2);

impl Disks {
    /// Checks the health of all disks, and takes persistently failing disks out of service. Call it once a second.
    pub async fn check(&self) {
        let slots: Vec<&DiskSlot> = self.active_slots().collect();
        if slots.len() < 2 {
            return;
        }
        let work: Vec<_> = slots.iter().map(|slot| check_health(slot)).collect();
        let outcomes = join_all(work).await;
        // Count a failure only if another disk is healthy. If all disks fail, they share a cause, such as a frozen file system.
        let is_any_healthy = outcomes.iter().any(Result::is_ok);
        let mut failed_disks = Vec::new();
        for (slot, outcome) in slots.into_iter().zip(outcomes) {
            match outcome {
                Err(error) if is_any_healthy => {
                    if slot.failed_checks.fetch_add(1, Ordering::Relaxed) + 1 >= MAX_FAILED_CHECKS {
                        failed_disks.push((slot, error));
                    }
                }
                _ => slot.failed_checks.store(0, Ordering::Relaxed),
            }
        }
        if !failed_disks.is_empty()
            && let Err(error) = self.retire_failed(failed_disks).await
        {
            tracing::warn!(%error, "a disk that fails stays in use, because another one cannot record that it has left");
        }
    }

    async fn retire_failed(
        &self,
        failed_disks: Vec<(&DiskSlot, CacheError)>,
    ) -> Result<(), CacheError> {
        let mut roster = self.0.roster.lock().await;
        let failed_mask =
            failed_disks.iter().fold(0, |failed_mask, (slot, _)| failed_mask | slot.bit);
        let remaining_mask = self.active_mask() & !failed_mask;
        let next_roster =
            roster.with_members(self.slots_in(remaining_mask).map(|slot| slot.id).collect());
        self.write_roster(remaining_mask, &next_roster).await?;
        *roster = next_roster;
        self.leave(failed_mask);
        for (slot, error) in failed_disks {
            let reason = match error {
                CacheError::Stalled => "it has stopped answering".to_owned(),
                error => format_with_source(&error),
            };
            self.report_absent(slot.path().to_owned(), &reason);
        }
        self.apply_memory_setting();
        Ok(())
    }
}

/// Checks the health of one disk, and fails if the disk is stalled. If there are new I/O errors, also tests a read and a flush. If objects
/// were dropped from the index since the last flush, flushes the disk even without errors.
async fn check_health(slot: &DiskSlot) -> Result<(), CacheError> {
    let watch = slot.cache.disk_watch();
    // Raise the threshold by one second per failed check, so that the checks keep failing only if the same operation stays stuck. A disk
    // that is merely slow will pass.
    let extra_time = Duration::from_secs(slot.failed_checks.load(Ordering::Relaxed).into());
    if watch.is_stalled(STALL_THRESHOLD + extra_time) {
        return Err(CacheError::Stalled);
    }
    let error_count = slot.catalog().counters.io_errors.read();
    if error_count != slot.flushed_errors.load(Ordering::Relaxed) {
        // Test a read before flushing, because a successful flush marks the errors as handled and the test would not be repeated.
        watch.limit(STALL_THRESHOLD, || probe(slot)).await?;
    } else if !slot.has_unflushed_drops() {
        return Ok(());
    }
    watch.limit(STALL_THRESHOLD, || slot.flush()).await
}

/// Tests that the disk is readable by reading its superblock. A flush alone proves too little, because it can succeed while all reads fail.
async fn probe(slot: &DiskSlot) -> Result<(), CacheError> {
    let engine = slot.cache.engine();
    let reads = engine.reads.clone();
    let job = engine.disk.blocking_pool.run(move || reads.probe_disk());
    match job.await.ok_or(CacheError::Closed)? {
        // Ignore a failed buffer allocation, because it does not indicate a disk fault.
        Err(source) if source.kind() != io::ErrorKind::OutOfMemory => {
            Err(engine.disk.io_error("reading the superblock", source))
        }
        _ => Ok(()),
    }
}
