//! [`ExpectedLedgers`]: compares the ledger with the note of earlier runs, and keeps that note up to date.
//!
//! A noted ledger is *missed* while the present one lacks any of its changes. It stays in the note until it is back, from a disk or from
//! the cluster, or until the operator gives it up. Later changes cannot hide it, because they are made under another ID.
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use straightway_cluster::timer::next_check;
use straightway_ledger::{Ledger, Text};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::copy::{LedgerCopy, run_blocking};
use super::found::is_salvaged;
use super::note::{NoteFiles, NotedLedger};

/// The longest pause between two updates of the note.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The pause after an update, as a multiple of its duration. It leaves the disk to the commands.
const PAUSE_FACTOR: u32 = 20;

/// How the ledger differs from the one that the node has noted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnexpectedLedger {
    /// The cache has no ledger.
    Missing,
    /// The cache has an earlier state of the noted ledger.
    Older,
    /// The cache's ledger is unrelated, or was changed after it had been lost or restored.
    Other,
}

impl fmt::Display for UnexpectedLedger {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let finding = match self {
            Self::Missing => "no ledger, although the node had keeps",
            Self::Older => "an older ledger than the node had",
            Self::Other => {
                "another ledger than an earlier run, which may have used another disk or a file under its mount point"
            }
        };
        write!(
            formatter,
            "the cache has {finding}, so kept content may be missing; mount the right disk and restart, or run straightway confirm to go \
             on with this cache. Until then, no hub is asked for the former own models"
        )
    }
}

#[derive(Debug, Default)]
pub(super) struct ExpectedLedgers {
    /// The noted ledgers that no stored ledger has covered since the start. Lock it after the ledger.
    awaited: Mutex<Vec<NotedLedger>>,
    /// Whether `awaited` has entries, for requests that must take no lock.
    awaits_any: AtomicBool,
    files: Arc<tokio::sync::Mutex<NoteFiles>>,
}

impl ExpectedLedgers {
    pub(super) async fn read(&self, copy: &LedgerCopy, folders: Vec<PathBuf>) {
        let caches = cache_paths(copy);
        let reading = run_blocking(move || NoteFiles::read(folders, &caches));
        let Ok(Ok(files)) = timeout(copy.storage.timeout, reading).await else {
            tracing::warn!(
                "a folder with the note of the ledger does not answer, so a missing or older cache goes unnoticed; check it, and restart"
            );
            return;
        };
        files.ledgers().clone_into(&mut self.awaited.lock());
        self.awaits_any.store(!files.ledgers().is_empty(), Ordering::Release);
        *self.files.lock().await = files;
    }

    /// Returns `None` for a salvaged ledger, whose keep already tells the operator what to do.
    pub(super) fn finding(&self, ledger: &Ledger) -> Option<UnexpectedLedger> {
        let awaited = self.awaited.lock();
        let noted =
            awaited.iter().find(|noted| is_missed(noted, ledger) && !is_salvaged(ledger))?;
        Some(if ledger.last_change_number() == 0 {
            UnexpectedLedger::Missing
        } else if noted.position.covers(ledger.position()) {
            UnexpectedLedger::Older
        } else {
            UnexpectedLedger::Other
        })
    }

    pub(super) fn may_miss_any(&self) -> bool {
        self.awaits_any.load(Ordering::Acquire)
    }

    /// Whether `name` is an own name in a missed ledger. That holds at all mirrors, because only that ledger knows the mirror's routes.
    pub(super) fn misses_own_name(&self, ledger: &Ledger, name: &str) -> bool {
        self.may_miss_any()
            && self
                .awaited
                .lock()
                .iter()
                .any(|noted| noted.own_names.contains(name) && is_missed(noted, ledger))
    }

    /// Gives up the missed ledgers. Returns their own names that `ledger` lacks, or `None` if no ledger was missed.
    pub(super) fn give_up(&self, ledger: &Ledger) -> Option<BTreeSet<Text>> {
        let mut awaited = self.awaited.lock();
        let missed = awaited.extract_if(.., |noted| is_missed(noted, ledger));
        let names = missed.map(|noted| noted.own_names).reduce(|names, more| &names | &more)?;
        Some(&names - &ledger.own_names())
    }

    /// Has the note follow the ledger. Runs until the future is dropped.
    pub(super) async fn follow(&self, copy: &LedgerCopy) {
        let mut changes = copy.change_sender.subscribe();
        loop {
            let duration = self.write(copy).await;
            sleep((duration * PAUSE_FACTOR).min(MAX_PAUSE)).await;
            drop(timeout_at(next_check(MAX_PAUSE), changes.changed()).await);
        }
    }

    /// Updates the note. Returns the time that this has taken, without the wait for running changes.
    pub(super) async fn write(&self, copy: &LedgerCopy) -> Duration {
        // The blocking task owns the guard, because it goes on if this future is dropped.
        let mut files = self.files.clone().lock_owned().await;
        let freeze_guard = copy.freeze().await;
        let started_at = Instant::now();
        let ledgers = self.ledgers_to_note(copy, files.ledgers());
        drop(freeze_guard);
        let caches = cache_paths(copy);
        drop(run_blocking(move || files.write(&caches, ledgers)).await);
        started_at.elapsed()
    }

    fn ledgers_to_note(&self, copy: &LedgerCopy, last_note: &[NotedLedger]) -> Vec<NotedLedger> {
        let ledger = copy.read();
        let mut awaited = self.awaited.lock();
        // The note must not run ahead of the disks, or a crash would look like a restore.
        if !copy.is_stored() {
            let stays =
                |noted: &&NotedLedger| awaited.contains(noted) || !is_missed(noted, &ledger);
            return last_note.iter().filter(stays).cloned().collect();
        }
        awaited.retain(|noted| is_missed(noted, &ledger));
        self.awaits_any.store(!awaited.is_empty(), Ordering::Release);
        let mut ledgers = awaited.clone();
        if copy.protects_any() || ledger.has_own_names() {
            ledgers.push(NotedLedger {
                id: ledger.id(),
                position: ledger.position().clone(),
                own_names: ledger.own_names(),
            });
        }
        ledgers
    }
}

fn is_missed(noted: &NotedLedger, ledger: &Ledger) -> bool {
    !ledger.position().covers(&noted.position)
}

fn cache_paths(copy: &LedgerCopy) -> Vec<PathBuf> {
    copy.storage.disks.reports(copy.storage.timeout).into_iter().map(|disk| disk.path).collect()
}
