//! [`CheckLog`]: when each stored copy of a kept object was last verified as intact.
//!
//! The file is a list of records, and the last record for a copy wins. The file needs no checksums and is never synced: if a record is lost
//! or damaged, the copy is simply verified again, either immediately or within the usual interval.
use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;

use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt as _;

/// The size of one log record: the [ID of a stored copy](straightway_cache::ReadBack::copy_id) (`u64`) and the time of its last check
/// (`u32`), both little-endian.
const RECORD_BYTES: usize = 12;

/// A persistent log of when each stored copy was last verified as intact, in seconds since the Unix epoch.
#[derive(Debug)]
pub(super) struct CheckLog {
    path: PathBuf,
    times: HashMap<u64, u32>,
    /// The encoded records that have not been appended to the file yet.
    unsaved: Vec<u8>,
    /// The length of the log file in bytes. `None` if the file must be rewritten, because it is empty, unreadable or may end in a partial
    /// record.
    saved_bytes: Option<usize>,
    has_warned: bool,
}

impl CheckLog {
    /// Reads the log. A file that cannot be read counts as empty.
    pub(super) async fn open(path: PathBuf) -> Self {
        let bytes = fs::read(&path).await.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "a file cannot be read, so all kept files are checked again; check its permissions, or delete it");
            }
            Vec::new()
        });
        let (records, rest) = bytes.as_chunks::<RECORD_BYTES>();
        if !rest.is_empty() {
            tracing::warn!(path = %path.display(), "a file ends in a partial record, so some kept files may be checked again; unless the node has crashed, check the disk of --data-dir");
        }
        let check_times = records.iter().filter_map(decode).collect();
        let saved_bytes = Some(bytes.len()).filter(|len| *len > 0 && rest.is_empty());
        Self { path, times: check_times, unsaved: Vec::new(), saved_bytes, has_warned: false }
    }

    pub(super) fn time_of(&self, copy_id: u64) -> Option<u32> {
        self.times.get(&copy_id).copied()
    }

    pub(super) fn oldest(&self) -> Option<u32> {
        self.times.values().copied().min()
    }

    pub(super) fn record(&mut self, copy_id: u64, checked_at: u32) {
        self.times.insert(copy_id, checked_at);
        self.unsaved.extend(encode(copy_id, checked_at));
    }

    /// Removes the check times of all stored copies whose IDs are not in `copy_ids`.
    pub(super) fn retain(&mut self, copy_ids: &HashSet<u64>) {
        self.times.retain(|copy_id, _| copy_ids.contains(copy_id));
    }

    /// Appends the unsaved check times to the log file, or rewrites the file once most of its records are outdated. Cancel-safe.
    pub(super) async fn save(&mut self) {
        let needs_rewrite = self.saved_bytes.is_none() && !self.times.is_empty();
        if self.unsaved.is_empty() && !needs_rewrite {
            return;
        }
        let records = std::mem::take(&mut self.unsaved);
        let needed_bytes = self.times.len() * RECORD_BYTES;
        let len_after_append = self.saved_bytes.take().map(|bytes| bytes + records.len());
        let result = match len_after_append.filter(|bytes| *bytes <= 2 * needed_bytes) {
            Some(bytes) => self.append(&records).await.map(|()| bytes),
            None => self.replace().await.map(|()| needed_bytes),
        };
        match result {
            Ok(bytes) => self.saved_bytes = Some(bytes),
            Err(_) if self.has_warned => {}
            Err(error) => {
                self.has_warned = true;
                let path = self.path.display();
                tracing::warn!(%path, %error, "a file cannot be written, so each start checks all kept files again; check --data-dir");
            }
        }
    }

    async fn append(&self, records: &[u8]) -> io::Result<()> {
        let mut file = File::options().append(true).create(true).open(&self.path).await?;
        file.write_all(records).await?;
        file.flush().await
    }

    async fn replace(&self) -> io::Result<()> {
        let records =
            self.times.iter().flat_map(|(copy_id, checked_at)| encode(*copy_id, *checked_at));
        let temp_path = self.path.with_extension("new");
        if let Err(error) = fs::write(&temp_path, records.collect::<Vec<u8>>()).await {
            // Remove the partial file. If the disk is full, it would occupy the data folder's last free space.
            drop(fs::remove_file(temp_path).await);
            return Err(error);
        }
        fs::rename(temp_path, &self.path).await
    }
}

fn encode(copy_id: u64, checked_at: u32) -> impl Iterator<Item = u8> {
    copy_id.to_le_bytes().into_iter().chain(checked_at.to_le_bytes())
}

fn decode(record: &[u8; RECORD_BYTES]) -> Option<(u64, u32)> {
    Some((u64::from_le_bytes(*record.first_chunk()?), u32::from_le_bytes(*record.last_chunk()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn checks_outlast_a_restart_and_a_cut_off_file_that_does_not_grow() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("checks");
        for time in 1..20 {
            let mut log = CheckLog::open(path.clone()).await;
            assert_eq!(log.time_of(7), Some(time - 1).filter(|time| *time > 0));
            log.record(7, time);
            log.record(time.into(), time);
            log.retain(&[7, time.into()].into());
            log.save().await;
            let mut bytes = std::fs::read(&path).expect("a file");
            assert!(bytes.len() <= 4 * RECORD_BYTES);
            bytes.extend(vec![0xff; time as usize % 3]);
            std::fs::write(&path, bytes).expect("written");
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn checks_are_saved_once_a_full_folder_has_room_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("checks");
        std::os::unix::fs::symlink("/dev/full", path.with_extension("new")).expect("a link");
        let mut log = CheckLog::open(path.clone()).await;
        log.record(7, 1);
        log.save().await;
        assert_eq!(log.time_of(7), Some(1));
        assert_eq!(folder.path().read_dir().expect("a folder").count(), 0);
        log.save().await;
        assert_eq!(CheckLog::open(path).await.time_of(7), Some(1));
    }
}
