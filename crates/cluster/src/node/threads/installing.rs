//! Makes snapshot installation crash-safe. The catalogue is replaced first, then the log. A marker file lets recovery tell a crash between
//! the two steps from a truncated log.
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use crate::error::ClusterError;
use crate::log::{Batch, LogMark, LogStore, Recovered};

const MARKER_FILE: &str = "installing";

/// Records durably that the catalogue is about to be replaced by a snapshot that ends at `index`.
pub(crate) fn begin(data_dir: &Path, index: u64) -> Result<(), ClusterError> {
    let path = data_dir.join(MARKER_FILE);
    let result = File::create(&path).and_then(|mut file| {
        file.write_all(index.to_string().as_bytes())?;
        file.sync_all()?;
        File::open(data_dir)?.sync_all()
    });
    result.map_err(|error| ClusterError::file("write", path)(error))
}

/// Completes a snapshot installation that a crash interrupted. Called at startup. An installation first replaces the catalogue (the state
/// machine), and then resets the log. `applied_mark` is the catalogue's durable log position. If that position came from a snapshot and is
/// missing from the log, the log is reset to start there.
pub(crate) fn finish(
    data_dir: &Path,
    applied_mark: &LogMark,
    log: &mut dyn LogStore,
    recovered: &mut Recovered,
) -> Result<(), ClusterError> {
    let snapshot_index = recovered.snapshot.as_ref().map_or(0, |mark| mark.index);
    let index = applied_mark.index;
    // Compare the term as well, because the log may hold a different entry, from a deposed leader, at this index.
    let log_lacks_entry =
        index >= snapshot_index && recovered.term(index) != Some(applied_mark.term);
    let path = data_dir.join(MARKER_FILE);
    let warn = |error: &io::Error| {
        let path = path.display();
        tracing::warn!(%error, %path, "the marker of a snapshot cannot be read; check --data-dir");
    };
    if log_lacks_entry && read_marker(data_dir).inspect_err(warn).unwrap_or_default() == Some(index)
    {
        tracing::info!(index, "finishing the installation of a snapshot that a crash interrupted");
        let _synced = log.append(Batch { snapshot: Some(applied_mark), ..Batch::default() })?;
        recovered.entries.clear();
        recovered.snapshot = Some(applied_mark.clone());
    }
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(ClusterError::file("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// The index in the marker file. `None` if the file is absent, or a crash has left it without a number.
fn read_marker(data_dir: &Path) -> io::Result<Option<u64>> {
    match fs::read_to_string(data_dir.join(MARKER_FILE)) {
        Ok(text) => Ok(text.parse().ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use raft::prelude::{ConfState, Entry};

    use super::*;
    use crate::log::{MemoryLog, RaftStorage};

    fn mark(index: u64, term: u64, voters: &[u64]) -> LogMark {
        let conf_state = ConfState { voters: voters.to_vec(), ..ConfState::default() };
        LogMark { index, term, conf_state }
    }

    /// A log of entries 2 to `last`, all of term 1.
    fn log_to(last: u64) -> (MemoryLog, Recovered) {
        let entry = |index| Entry { index, term: 1, ..Entry::default() };
        MemoryLog::reopen(Recovered {
            snapshot: Some(mark(1, 1, &[1])),
            entries: (2..=last).map(entry).collect(),
            ..Recovered::default()
        })
    }

    #[test]
    fn a_crash_between_catalogue_and_log_is_mended_at_the_start() {
        // The log ends before the snapshot, at it, or behind it with entries of a deposed leader.
        for last in [3, 40, 45] {
            let place = tempfile::tempdir().unwrap();
            let applied = mark(40, 5, &[1, 2, 3]);
            begin(place.path(), 40).unwrap();
            let (mut log, mut recovered) = log_to(last);
            finish(place.path(), &applied, &mut log, &mut recovered).unwrap();
            let storage = RaftStorage::recover(recovered, Some(applied.clone())).unwrap();
            let ends = (storage.first(), storage.last(), storage.entry_term(40));
            assert_eq!(ends, (41, 40, Some(5)), "{last}");
            assert_eq!(log.synced().snapshot, Some(applied));
            assert_eq!(log.synced().entries, []);
            assert_eq!(read_marker(place.path()).unwrap(), None, "and that is over");
        }
    }

    #[test]
    fn a_log_that_has_the_entry_keeps_later_entries() {
        let place = tempfile::tempdir().unwrap();
        begin(place.path(), 40).unwrap();
        let (mut log, mut recovered) = log_to(45);
        finish(place.path(), &mark(40, 1, &[1]), &mut log, &mut recovered).unwrap();
        assert_eq!((recovered.entries.len(), log.synced().entries.len()), (44, 44));
    }

    #[test]
    fn a_log_that_has_lost_its_end_is_still_detected() {
        // The note belongs to another snapshot, which is older than the applied index.
        for (last, reason) in [(3, "it ends with entry 3"), (40, "its entry 40 is of term 1")] {
            let place = tempfile::tempdir().unwrap();
            begin(place.path(), 30).unwrap();
            let (mut log, mut recovered) = log_to(last);
            let applied = mark(40, 5, &[1]);
            finish(place.path(), &applied, &mut log, &mut recovered).unwrap();
            let error = RaftStorage::recover(recovered, Some(applied)).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
