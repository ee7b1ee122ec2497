//! [`CorruptDeliveries`]: the files of which clients may hold wrong bytes. A journal preserves them across restarts.
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_mirrors::Sha256;

use crate::bounded_table::BoundedTable;
use crate::store::journal_file::JournalFile;

/// How long after a cut its clients may still be retrying by themselves.
pub(crate) const RETRY_PERIOD: Duration = Duration::from_mins(2);
/// How long a file is remembered. A partial download stays on the client's disk until its user runs the command again.
const MAX_AGE: Duration = Duration::from_hours(7 * 24);
/// Maximum number of names. A file has two: its URL and its digest.
const MAX_NAMES: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(crate) struct CorruptDeliveries {
    /// By the hash of a name, the age that the entry had when it was inserted.
    initial_ages: BoundedTable<Duration, MAX_NAMES>,
    journal: OnceLock<Arc<JournalFile>>,
}

impl CorruptDeliveries {
    /// Restores the entries from the journal at `path`, and appends later ones to it. Does blocking I/O.
    pub(crate) fn open_journal(&self, path: PathBuf) {
        let replay = |hash: u64, age| self.initial_ages.insert(hash, age);
        self.journal.get_or_init(|| JournalFile::open(path, MAX_AGE, replay));
    }

    /// Records the names at once. Await the result before cutting a client, which may resume at a node that has restarted meanwhile.
    #[must_use = "a stop or a crash loses an entry that is not written"]
    pub(crate) fn record(&self, names: impl Iterator<Item = String>) -> BoxFuture<'_, ()> {
        let journal = self.journal.get();
        for hash in names.map(|name| stable_hash(&name)) {
            self.initial_ages.insert(hash, Duration::ZERO);
            if let Some(journal) = journal {
                journal.append(&hash);
            }
        }
        Box::pin(async move {
            if let Some(journal) = journal {
                journal.wait_until_written().await;
            }
        })
    }

    /// The time since wrong bytes were last found under any of these names.
    pub(crate) fn age(&self, names: impl IntoIterator<Item: AsRef<str>>) -> Option<Duration> {
        if self.initial_ages.is_empty() {
            return None;
        }
        let entries =
            names.into_iter().filter_map(|name| self.initial_ages.get(stable_hash(name.as_ref())));
        entries
            .map(|(initial_age, elapsed)| initial_age + elapsed)
            .min()
            .filter(|age| *age < MAX_AGE)
    }

    /// Whether wrong bytes were found under any of these names within the [`RETRY_PERIOD`].
    pub(crate) fn is_recent(&self, names: impl IntoIterator<Item: AsRef<str>>) -> bool {
        self.age(names).is_some_and(|age| age < RETRY_PERIOD)
    }
}

/// A hash that is the same on all members and after a restart. Journals hold it in place of a URL, which may have a signature.
pub(crate) fn stable_hash(name: &str) -> u64 {
    Sha256::digest(name).first_chunk().copied().map_or(0, u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::now_ms;

    #[tokio::test(start_paused = true)]
    async fn a_crash_right_after_the_record_does_not_lose_it() {
        let folder = tempfile::tempdir().unwrap();
        for number in 0..20 {
            let path = folder.path().join(format!("{number}/journal"));
            let [before, after] = [(); 2].map(|()| CorruptDeliveries::default());
            before.open_journal(path.clone());
            before.record(["file".to_owned()].into_iter()).await;
            after.open_journal(path);
            assert!(after.is_recent(["file"]));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_keeps_its_age_across_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let six_days_ago_ms = now_ms() - 6 * 24 * 3_600_000;
        std::fs::write(&path, format!("{six_days_ago_ms} {}", stable_hash("file"))).unwrap();
        let deliveries = CorruptDeliveries::default();
        deliveries.open_journal(path);
        assert!(deliveries.age(["other", "file"]).is_some() && !deliveries.is_recent(["file"]));
        assert_eq!(deliveries.age(["other"]), None);
        tokio::time::advance(Duration::from_hours(25)).await;
        assert_eq!(deliveries.age(["file"]), None);
    }
}
