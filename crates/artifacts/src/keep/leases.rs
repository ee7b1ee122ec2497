//! [`Leases`]: the steps of a command that adds files.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use straightway_cache::Disks;
use straightway_ledger::{Action, Command, File, LeaseId, LeasePhase, Text};
use straightway_proxy::clock::now_ms;
use tokio::sync::Mutex;

use super::files::StoredFiles;
use super::lease::{CommandLease, LocalLeases};
use super::members::MemberCaches;
use super::replicas::{Replicator, StemShortages};
use super::stored::stored_stems;
use crate::error::KeepError;
use crate::ledger::{Requester, SiteLedger};

/// Estimated ledger growth in bytes for one command, excluding the entries for its files.
const LEDGER_BYTES_PER_COMMAND: u64 = 32 << 10;
/// Estimated ledger growth in bytes for each file that a command adds.
const LEDGER_BYTES_PER_FILE: u64 = 1536;

/// Reserves room for the files of running commands, and makes sure of their replicas.
#[derive(Debug)]
pub(crate) struct Leases {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) members: Arc<MemberCaches>,
    pub(super) files: Arc<StoredFiles>,
    pub(super) replicator: Option<Arc<Replicator>>,
    /// Makes a command's free-space check and the reservation of that space atomic with respect to other commands.
    pub(super) reservation_lock: Mutex<()>,
    pub(super) local: Arc<LocalLeases>,
}

impl Leases {
    /// Takes a lease, which registers `files` in the ledger as in use by a running command.
    ///
    /// # Errors
    /// [`KeepError::NoSpace`] if the files are to be protected, and do not fit.
    pub(crate) async fn begin(
        &self,
        requester: &Requester,
        phase: LeasePhase,
        files: Vec<File>,
    ) -> Result<CommandLease, KeepError> {
        let needs_space = phase == LeasePhase::Storing && !files.is_empty();
        let reservation_guard = self.reservation_lock.lock().await;
        self.check_capacity(phase, &files).await?;
        let lease = self
            .local
            .begin(requester, phase, files)
            .await
            .map_err(|error| self.members.explain_no_space(error))?;
        drop(reservation_guard);
        if let Some(replicator) = self.replicator.as_ref().filter(|_| needs_space) {
            lease.renew_during(replicator.reserve_space()).await;
        }
        Ok(lease)
    }

    pub(crate) fn resume(&self, requester: &Requester, id: LeaseId) -> CommandLease {
        self.local.resume(requester, id)
    }

    /// Releases the leases (temporary file protections) that aborted commands left on this node. Otherwise they would block `rm` and
    /// eviction until they expire.
    pub(crate) async fn end_abandoned(&self) -> Result<(), KeepError> {
        let abandoned_leases =
            self.reservation_lock.try_lock().map(|_guard| self.local.abandoned());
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
            self.extend(lease, LeasePhase::Copying, uncovered_files).await?;
            return replicator.replicate(lease.id, files, &required_files).await;
        }
        if !uncovered_files.is_empty() {
            self.extend(lease, phase, uncovered_files).await?;
            // Check again that the files are stored. They were looked up before the lease covered them, so they may have been evicted
            // since.
            if let Some(lost_stem) = self
                .files
                .lost_everywhere(required_files.into_iter().flat_map(stored_stems).collect())
                .await
                .first()
            {
                return Err(KeepError::file_is_gone(lost_stem.file.host_and_path().1));
            }
        }
        Ok(StemShortages::default())
    }

    pub(super) async fn extend(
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
        let region_size = self.ledger.copy.storage.disks.region_size();
        let claim_of = |bytes: u64| Disks::claim_of(region_size, bytes.min(u64::MAX / 2));
        let ledger = self.ledger.read();
        let extra_bytes = stems.into_iter().map(|(stem, bytes)| {
            claim_of(bytes).saturating_sub(ledger.claim(stem).map_or(0, claim_of))
        });
        extra_bytes.fold(0, u64::saturating_add)
    }
}
