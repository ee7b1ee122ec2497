//! [`PushLease`]: protects the blobs of pushes between their requests.
//!
//! A push has no end that the node could see, and its requests may reach any member. So each member has one lease for all blobs that it
//! has stored or promised. A lease cannot shrink, so blobs leave it by a new lease without them.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::{File, Lease, LeasePhase, Ledger, Text};
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep};

use super::lease::{CommandLease, RENEWAL_INTERVAL};
use super::leases::Leases;
use crate::error::KeepError;
use crate::ledger::Requester;

/// How long a blob waits for its manifest.
const BLOB_LIFETIME: Duration = Duration::from_hours(1);
/// Maximum number of blobs. Beyond it, the older half leaves.
const MAX_BLOBS: usize = 16_384;
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The lease of this member for the blobs of pushes.
#[derive(Debug)]
pub(crate) struct PushLease {
    leases: Arc<Leases>,
    state: Mutex<State>,
    added: Notify,
}

/// A blob that waits for its manifest.
#[derive(Debug, Clone)]
pub(crate) struct PushedBlob {
    pub(crate) file: File,
    /// A file that is leased with all blobs of the repository. Once its deletion is asked for, they leave. So any member can end their wait.
    pub(crate) mark: File,
    /// The note of a chunk, which is such a mark for this blob alone, and is deleted when that leaves.
    pub(crate) note: Option<File>,
}

#[derive(Debug, Default)]
struct State {
    /// With the time of its last renewal.
    lease: Option<(CommandLease, Instant)>,
    /// By the keys of their files.
    entries: BTreeMap<Vec<Text>, Entry>,
    /// The ledger's last change at the last sweep.
    swept_change: u64,
}

#[derive(Debug)]
struct Entry {
    blob: PushedBlob,
    added_at: Instant,
    /// The ledger's last change at that time.
    change: u64,
}

impl PushedBlob {
    pub(crate) fn files(&self) -> impl Iterator<Item = &File> {
        [&self.file, &self.mark].into_iter().chain(&self.note)
    }
}

impl Entry {
    fn is_over(&self, ledger: &Ledger, lease: &Lease) -> bool {
        let PushedBlob { file, mark, note } = &self.blob;
        // A purge takes files out of a lease.
        !lease.covers(file)
            || note.iter().chain([mark]).any(|mark| lease.defers_deletion_of(mark))
            || ledger.items_of(&file.key).any(|(_, item)| item.last_addition() > self.change)
    }
}

impl PushLease {
    pub(crate) fn new(leases: Arc<Leases>) -> Self {
        Self { leases, state: Mutex::default(), added: Notify::new() }
    }

    /// Protects `blob` from eviction and removal until a later commit lists it, and has it replicated. The caller has checked its room.
    ///
    /// # Errors
    /// The ledger takes no change now.
    pub(crate) async fn add(&self, blob: PushedBlob) -> Result<(), KeepError> {
        let mut state = self.state.lock().await;
        if self.must_sweep_for(&blob, &state) {
            self.sweep_locked(&mut state).await?;
        }
        if let Some((lease, _)) = &state.lease {
            let files = lease.uncovered_files(blob.files());
            if !files.is_empty() {
                lease.renew(LeasePhase::Copying, files).await?;
            }
        } else {
            state.lease = Some(self.begin(blob.files().cloned().collect()).await?);
        }
        let keys = blob.files().map(|file| file.key.clone()).collect();
        let change = self.leases.ledger.read().last_change_number();
        state.entries.insert(keys, Entry { blob, added_at: Instant::now(), change });
        self.added.notify_one();
        Ok(())
    }

    /// Lets the blobs go whose wait is over.
    pub(crate) async fn sweep(&self) {
        if let Err(error) = self.sweep_locked(&mut *self.state.lock().await).await {
            tracing::debug!(%error, "the lease of pushed blobs is not up to date yet");
        }
    }

    /// Sweeps and renews the lease, until the future is dropped.
    pub(crate) async fn run(&self) {
        loop {
            if self.state.lock().await.lease.is_none() {
                self.added.notified().await;
            }
            sleep(SWEEP_INTERVAL).await;
            self.sweep().await;
        }
    }

    /// Whether the lease cannot take `blob` as it is. A sweep reads all entries, so it is otherwise left to [`Self::run`].
    fn must_sweep_for(&self, blob: &PushedBlob, state: &State) -> bool {
        let Some((lease, _)) = &state.lease else { return false };
        let ledger = self.leases.ledger.read();
        let Some(lease) = ledger.leases().get(&lease.id) else { return true };
        state.entries.len() >= MAX_BLOBS || blob.files().any(|file| lease.defers_deletion_of(file))
    }

    async fn sweep_locked(&self, state: &mut State) -> Result<(), KeepError> {
        let Some((lease, renewed_at)) = &mut state.lease else { return Ok(()) };
        let is_due = renewed_at.elapsed() >= RENEWAL_INTERVAL;
        let (change, leaving) = {
            let ledger = self.leases.ledger.read();
            let change = ledger.last_change_number();
            if change == state.swept_change && !is_due {
                return Ok(());
            }
            (change, leaving_keys(&state.entries, &ledger, ledger.leases().get(&lease.id)))
        };
        if !leaving.is_empty() {
            let staying =
                state.entries.iter().filter(|(keys, _)| leaving.binary_search(keys).is_err());
            let files: Vec<_> = staying.flat_map(|(_, it)| it.blob.files()).cloned().collect();
            let next = if files.is_empty() { None } else { Some(self.begin(files).await?) };
            let notes = leaving.iter().filter_map(|keys| state.entries.remove(keys)?.blob.note);
            let notes = notes.map(|note| note.key.to_string()).collect();
            if let Some((former, _)) = std::mem::replace(&mut state.lease, next) {
                *former.unfinished_keys.lock() = notes;
                former.end().await;
            }
        } else if is_due {
            lease.renew(LeasePhase::Copying, Vec::new()).await?;
            *renewed_at = Instant::now();
        }
        state.swept_change = change;
        Ok(())
    }

    /// Checks no room, because a full node must be able to let blobs go.
    async fn begin(&self, files: Vec<File>) -> Result<(CommandLease, Instant), KeepError> {
        let _guard = self.leases.reservation_lock.lock().await;
        let requester = Requester::default();
        let lease = self.leases.local.begin(&requester, LeasePhase::Copying, files).await?;
        Ok((lease, Instant::now()))
    }
}

/// Returns the keys in order. Without a `lease`, which has then expired, they are all of them.
fn leaving_keys(
    entries: &BTreeMap<Vec<Text>, Entry>,
    ledger: &Ledger,
    lease: Option<&Lease>,
) -> Vec<Vec<Text>> {
    let mut lifetime = BLOB_LIFETIME;
    if entries.len() >= MAX_BLOBS {
        let mut ages: Vec<_> = entries.values().map(|entry| entry.added_at.elapsed()).collect();
        lifetime = lifetime.min(*ages.select_nth_unstable(MAX_BLOBS / 2).1);
    }
    let is_leaving = |entry: &Entry| {
        entry.added_at.elapsed() >= lifetime || lease.is_none_or(|it| entry.is_over(ledger, it))
    };
    entries.iter().filter(|(_, entry)| is_leaving(entry)).map(|(keys, _)| keys.clone()).collect()
}
