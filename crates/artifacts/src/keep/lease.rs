//! [`CommandLease`]: the lease of a running command, from its first file to its commit.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use straightway_ledger::{
    Action, Command, Discard, Expiry, File, HistoryNote, LeaseId, LeasePhase, LedgerError, Removal,
    TagChanges,
};
use straightway_proxy::clock::now_ms;
use tokio::time::{sleep, timeout};

use crate::error::KeepError;
use crate::ledger::{Requester, SiteLedger};

/// How often a command renews its lease, which lasts [`LEASE_TTL`](straightway_ledger::LEASE_TTL).
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of files that one change adds to a lease, because a member applies no other entry of the log meanwhile.
const MAX_FILES_PER_CHANGE: usize = 4096;
/// How long a failed command waits for the release of its lease to be committed.
const END_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks the leases (temporary protection of files) that this node's commands and clients hold.
#[derive(Debug)]
pub(super) struct LocalLeases {
    runtime: tokio::runtime::Handle,
    ledger: Arc<SiteLedger>,
    active_ids: Mutex<BTreeSet<LeaseId>>,
}

/// A lease, which temporarily protects the files of one running command from eviction. Dropping this value ends the lease.
#[derive(Debug)]
pub(crate) struct CommandLease {
    leases: Arc<LocalLeases>,
    requester: Requester,
    pub(crate) id: LeaseId,
    /// The keys of the bodies that are being stored. If the command ends before a body is complete, the slices written so far are removed.
    pub(crate) unfinished_keys: Mutex<BTreeSet<String>>,
    is_disarmed: bool,
}

impl LocalLeases {
    pub(super) fn new(ledger: Arc<SiteLedger>) -> Arc<Self> {
        Arc::new(Self { runtime: ledger.runtime.clone(), ledger, active_ids: Mutex::default() })
    }

    pub(super) async fn begin(
        self: &Arc<Self>,
        requester: &Requester,
        phase: LeasePhase,
        mut files: Vec<File>,
    ) -> Result<CommandLease, KeepError> {
        let rest = files.split_off(files.len().min(MAX_FILES_PER_CHANGE));
        let effects =
            self.ledger.commit(requester.stamp(now_ms()), Action::BeginLease(phase, files)).await?;
        let lease = self.resume(requester, LeaseId(effects.number));
        if !rest.is_empty() {
            lease.renew(phase, rest).await?;
        }
        Ok(lease)
    }

    /// Returns a handle for the existing lease `id`, and marks the lease as in use.
    pub(super) fn resume(self: &Arc<Self>, requester: &Requester, id: LeaseId) -> CommandLease {
        self.active_ids.lock().insert(id);
        CommandLease {
            leases: self.clone(),
            requester: requester.clone(),
            id,
            unfinished_keys: Mutex::default(),
            is_disarmed: false,
        }
    }

    /// Returns this node's leases that no running command uses. A lease is left over if its command was cancelled or killed, or if ending
    /// it did not reach the Raft log. The caller must prevent new leases from starting during the call.
    pub(super) fn abandoned(&self) -> Vec<Expiry> {
        let ledger = self.ledger.read();
        let mut active_ids = self.active_ids.lock();
        active_ids.retain(|id| ledger.leases().contains_key(id));
        let local_leases =
            ledger.leases().iter().filter(|(_, lease)| lease.member() == self.ledger.member_id());
        local_leases
            .filter(|(id, _)| !active_ids.contains(id))
            .map(|(id, lease)| Expiry::Lease(*id, lease.renewal()))
            .collect()
    }
}

impl CommandLease {
    /// Hands the lease over to an API client, which must renew or end it. Dropping the returned value no longer ends the lease.
    pub(crate) fn hand_to_client(mut self) -> Self {
        self.is_disarmed = true;
        self
    }

    pub(super) fn phase(&self) -> Result<LeasePhase, KeepError> {
        Ok(self.leases.ledger.read().leases().get(&self.id).ok_or(LedgerError::LeaseEnded)?.phase())
    }

    /// Returns the `files` that the lease does not cover yet.
    pub(super) fn uncovered_files<'a>(&self, files: impl Iterator<Item = &'a File>) -> Vec<File> {
        let ledger = self.leases.ledger.read();
        let lease = ledger.leases().get(&self.id);
        files.filter(|file| !lease.is_some_and(|lease| lease.covers(file))).cloned().collect()
    }

    pub(super) async fn renew(&self, phase: LeasePhase, files: Vec<File>) -> Result<(), KeepError> {
        let mut files = files.into_iter();
        loop {
            let batch = files.by_ref().take(MAX_FILES_PER_CHANGE).collect();
            let action = Action::RenewLease(self.id, phase, batch);
            self.leases.ledger.commit(self.requester.stamp(now_ms()), action).await?;
            if files.as_slice().is_empty() {
                return Ok(());
            }
        }
    }

    /// Runs `work`, and renews the lease periodically meanwhile. Renewal errors are ignored, because the commit fails if the lease has
    /// expired.
    pub(crate) async fn renew_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renewal_loop = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                if let Ok(phase) = self.phase() {
                    drop(self.renew(phase, Vec::new()).await);
                }
            }
        };
        tokio::select! {
            biased;
            output = work => output,
            never = renewal_loop => never,
        }
    }

    /// Commits `command` to the ledger and ends the lease. Any eviction protection that the command sets is timed from `time_ms`.
    /// Returns the tags that it has moved.
    pub(crate) async fn commit(
        &mut self,
        time_ms: u64,
        command: Command,
        note: HistoryNote,
    ) -> Result<TagChanges, KeepError> {
        let tags = self.leases.ledger.read().tag_changes(&command);
        let action = Action::Commit(Some(self.id), command);
        let commit =
            self.leases.ledger.commit(self.requester.stamp(time_ms).with_note(note), action);
        self.renew_during(Box::pin(commit)).await?;
        self.is_disarmed = true;
        Ok(tags)
    }

    /// Ends the lease, unless it was already committed or handed to a client. If the ledger write fails, a background task later ends the
    /// lease as [abandoned](LocalLeases::abandoned).
    pub(crate) async fn end(mut self) {
        if let Some(end_task) = self.spawn_end() {
            drop(timeout(END_TIMEOUT, end_task).await);
        }
    }

    fn spawn_end(&mut self) -> Option<tokio::task::JoinHandle<()>> {
        if std::mem::replace(&mut self.is_disarmed, true) {
            return None;
        }
        let keys = std::mem::take(self.unfinished_keys.get_mut());
        let action = if keys.is_empty() {
            Action::EndLease(self.id)
        } else {
            let discards = keys.into_iter().map(|key| Discard::Stem(key.into())).collect();
            Action::Commit(
                Some(self.id),
                Command::Remove(Removal { discards, ..Removal::default() }),
            )
        };
        let leases = self.leases.clone();
        let id = self.id;
        let stamp = self.requester.stamp(now_ms());
        Some(self.leases.runtime.spawn(async move {
            drop(leases.ledger.commit(stamp, action).await);
            leases.active_ids.lock().remove(&id);
        }))
    }
}

impl Drop for CommandLease {
    fn drop(&mut self) {
        self.spawn_end();
    }
}
