//! The applying thread: applies committed entries. It is the only writer of the catalogue.
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use crate::catalogue::{
    Applied, Catalogue, Command, Event, Input, Installed, Outcome, RequestId, SnapshotWriter,
    Verified, What,
};
use crate::consensus::Committed;
use crate::error::ClusterError;
use crate::node::observer::Observer;
use crate::node::threads::inbox::{self, InboxSender};
use crate::node::threads::installing;
use crate::node::threads::lease::ServeLease;
use crate::node::threads::pending::PendingCommands;
use crate::node::threads::wake::ThreadWaker;

/// The interval at which the catalogue is synced to disk. The in-memory log can be compacted only up to the last sync.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Number of unsynced bytes at which the catalogue is synced early.
const SYNC_BYTES: u64 = 8 << 20;
/// The interval at which the catalogue is synced after a purge. It is short because a restart replays all entries since the last sync, and
/// a replayed purge would also remove data stored after the original purge.
const PURGE_SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// Number of changed rows that triggers a database write. Unwritten changes can be recovered from the Raft log.
const WRITE_BATCH_ROWS: usize = 1024;

/// A task for the thread that applies committed entries to the catalogue. Tasks run in order.
pub(crate) enum ApplierTask {
    /// Apply these entries.
    Apply(Vec<Committed>),
    /// Replace the catalogue with this snapshot, and send the result on the channel.
    Install(Box<Verified>, Sender<Result<(), ClusterError>>),
    /// Send the catalogue's current log position to the Raft thread, which needs it to offer a snapshot.
    ReportPosition,
    /// Make a snapshot of the present state for a peer.
    CaptureSnapshot(Sender<Result<SnapshotWriter, ClusterError>>),
    /// End the thread.
    Stop,
}

/// How far the Raft log has been applied to the catalogue. Other threads can read it without locking.
#[derive(Debug, Default)]
pub(crate) struct ApplierProgress {
    /// The last applied index.
    pub(crate) applied_index: AtomicU64,
    /// The last index that is applied and on the disk.
    pub(crate) durable_index: AtomicU64,
}

impl ApplierProgress {
    pub(crate) fn new(applied_index: u64, durable_index: u64) -> Self {
        Self {
            applied_index: AtomicU64::new(applied_index),
            durable_index: AtomicU64::new(durable_index),
        }
    }
}

/// The state of the thread that applies committed log entries to the catalogue.
pub(crate) struct Applier {
    pub(crate) data_dir: PathBuf,
    pub(crate) catalogue: Catalogue,
    pub(crate) pending_commands: Arc<PendingCommands>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) progress: Arc<ApplierProgress>,
    pub(crate) lease: Arc<ServeLease>,
    /// Called after the members have changed.
    pub(crate) members_changed: Box<dyn Fn() + Send>,
    pub(crate) raft_inbox: InboxSender,
    pub(crate) raft_waker: ThreadWaker,
}

impl Applier {
    /// Runs the thread's loop until it is told to stop. Any error is fatal to the node.
    pub(crate) fn run(mut self, tasks: &Receiver<ApplierTask>) -> Result<(), ClusterError> {
        let mut last_sync = Instant::now();
        let mut interval = SYNC_INTERVAL;
        loop {
            let task = match tasks.recv_deadline(last_sync + interval) {
                Ok(task) => Some(task),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            match task {
                Some(ApplierTask::Apply(batch)) => {
                    // Start a new run at each entry that carries application data. Checking whether that entry is a duplicate requires all
                    // earlier entries to be applied.
                    for run in batch.chunk_by(|_, next| attachment_of(next).is_none()) {
                        self.apply(run)?;
                    }
                    interval = interval.min(sync_interval(&batch));
                }
                Some(ApplierTask::Install(snapshot, reply_tx)) => {
                    let result = self.install(*snapshot);
                    let failed = result.is_err();
                    // The send fails only if the log writer thread has stopped, so the error is ignored.
                    let _ = reply_tx.send(result);
                    if failed {
                        tracing::warn!("a snapshot could not be installed");
                    }
                }
                Some(ApplierTask::ReportPosition) => {
                    // The reply can be dropped if the queue is full, because Raft will ask for a snapshot again.
                    let _ = self
                        .raft_inbox
                        .put(inbox::DriverInput::SnapshotPosition(self.catalogue.mark()));
                }
                Some(ApplierTask::CaptureSnapshot(reply_tx)) => {
                    let _ = reply_tx.send(self.sync().and_then(|()| self.catalogue.snapshot()));
                }
                Some(ApplierTask::Stop) => break,
                None => {}
            }
            if last_sync.elapsed() >= interval || self.catalogue.unsynced_bytes() >= SYNC_BYTES {
                last_sync = Instant::now();
                interval = SYNC_INTERVAL;
                self.sync()?;
            }
        }
        self.sync()
    }

    fn sync(&self) -> Result<(), ClusterError> {
        if self.catalogue.durable() == self.catalogue.applied().index {
            return Ok(());
        }
        let durable_index = self.catalogue.sync()?;
        self.progress.durable_index.store(durable_index, Ordering::Release);
        self.raft_waker.wake();
        Ok(())
    }

    /// Applies a batch of committed entries. Removed objects become invisible before any event or response is sent. The database is written
    /// last, so that responses do not wait for the disk.
    fn apply(&mut self, batch: &[Committed]) -> Result<(), ClusterError> {
        let members: Vec<_> = batch.iter().map(encode_members).collect();
        let inputs: Vec<_> = batch
            .iter()
            .zip(&members)
            .map(|(committed, members)| to_catalogue_input(committed, members))
            .collect();
        // Notify the observer before applying the entries, because applying makes them visible to other threads.
        let mut is_awaited = false;
        for committed in batch {
            is_awaited |= self.notify_observer(committed);
        }
        let (applied, apply_result) = self.catalogue.apply(&inputs);
        // Report every purge and removal to the leader, even if it removed nothing, because the leader waits for all members' reports.
        let has_removals = applied.iter().any(|applied| {
            !applied.forget.is_empty()
                || matches!(applied.outcome, Outcome::Purged(_) | Outcome::Removed(_))
        });
        self.publish_applied_index(has_removals || is_awaited);
        let mut removed_objects = Vec::new();
        for Applied { index, request, outcome, events, forget: objects, .. } in applied {
            for event in &events {
                if matches!(event, Event::Joined(_) | Event::Changed(_) | Event::Left(_)) {
                    (self.members_changed)();
                }
                self.observer.event(index, event);
            }
            removed_objects.extend(objects);
            if let Some(request) = request {
                self.pending_commands.complete(request, index, outcome);
            }
        }
        if !removed_objects.is_empty() {
            self.observer.forget(removed_objects);
        }
        // Wake the Raft thread only after answering the requests. It merely records the applied index, which is less urgent.
        self.raft_waker.wake();
        apply_result?;
        self.catalogue.write(WRITE_BATCH_ROWS)
    }

    /// If the entry carries a purge or application data, passes that to the application's observer and returns `true`. The proposer of such
    /// an entry waits until all members have applied it.
    fn notify_observer(&self, committed: &Committed) -> bool {
        let Committed::Command { index, data, .. } = committed else { return false };
        if let Some((request, attachment)) = attachment_of(committed) {
            if self.catalogue.is_new_request(request) {
                self.observer.attached(*index, attachment);
            }
            return true;
        }
        let Some((scope, value)) = Command::purge_in(data) else { return false };
        if Command::is_soft(data) {
            self.observer.purging_softly(*index, scope, value);
        } else {
            self.observer.purging(*index, scope, value);
        }
        true
    }

    fn install(&mut self, snapshot: Verified) -> Result<(), ClusterError> {
        installing::begin(&self.data_dir, snapshot.manifest().mark.index)?;
        self.observer.skipping(snapshot.manifest().mark.index);
        let Installed { mark, forget: removed_objects } = self.catalogue.install(snapshot)?;
        self.progress.durable_index.store(mark.index, Ordering::Release);
        self.publish_applied_index(true);
        (self.members_changed)();
        self.observer.skipped();
        self.raft_waker.wake();
        if !removed_objects.is_empty() {
            self.observer.forget(removed_objects);
        }
        Ok(())
    }

    fn publish_applied_index(&self, has_removals: bool) {
        let index = self.catalogue.applied().index;
        self.lease.record_applied(index, has_removals);
        self.progress.applied_index.store(index, Ordering::Release);
    }
}

/// Returns the catalogue sync interval that `batch` requires, which is shorter if the batch contains a purge.
fn sync_interval(batch: &[Committed]) -> Duration {
    let is_purge = |committed: &Committed| match committed {
        Committed::Command { data, .. } => Command::purge_in(data).is_some(),
        Committed::Members { .. } => false,
    };
    if batch.iter().any(is_purge) { PURGE_SYNC_INTERVAL } else { SYNC_INTERVAL }
}

fn attachment_of(committed: &Committed) -> Option<(RequestId, &[u8])> {
    match committed {
        Committed::Command { data, .. } => Command::attachment_in(data),
        Committed::Members { .. } => None,
    }
}

fn to_catalogue_input<'a>(committed: &'a Committed, members: &'a [u8]) -> Input<'a> {
    match committed {
        Committed::Command { index, term, data } => {
            let what = if data.is_empty() { What::Empty } else { What::Command(data) };
            Input { index: *index, term: *term, what }
        }
        Committed::Members { index, term, .. } => {
            Input { index: *index, term: *term, what: What::Conf(members) }
        }
    }
}

fn encode_members(committed: &Committed) -> Vec<u8> {
    match committed {
        Committed::Members { conf_state, .. } => {
            // Sorted, so that all members store the same bytes.
            let mut sorted = conf_state.clone();
            sorted.voters.sort_unstable();
            sorted.voters_outgoing.sort_unstable();
            sorted.learners.sort_unstable();
            sorted.learners_next.sort_unstable();
            straightway_wire::raft::encode_conf_state(&sorted).to_vec()
        }
        Committed::Command { .. } => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
