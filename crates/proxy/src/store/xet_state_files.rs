//! [`XetStateFiles`]: persists the state of Xet downloads across restarts, in a folder of small files.
//!
//! The state is not stored in the cache, because a full cache could evict it. If a file is lost, its downloads just cannot continue after a
//! restart.
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crc_fast::CrcAlgorithm;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::replace::replace_file;
use crate::logged::LoggedResult as _;

/// Maximum number of download state files. When it is reached, the older half is deleted.
const MAX_FILES: usize = 2048;
/// Files older than this are removed at startup, because their clients have long given up.
const MAX_AGE: Duration = Duration::from_hours(2);
/// Maximum number of concurrent writes. Limits how many threads a stalled disk can block.
const MAX_WRITERS: usize = 8;
/// How long a write waits for a free writer slot. A flush may take seconds on a busy disk.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A folder that preserves the state of Xet downloads (Hugging Face's chunked protocol) across restarts. Each file holds a checksum
/// followed by the caller's content.
#[derive(Debug)]
pub(crate) struct XetStateFiles {
    folder: PathBuf,
    /// The file contents read at startup, by file name.
    startup_contents: Mutex<HashMap<String, Vec<u8>>>,
    write_permits: Arc<Semaphore>,
}

/// The result of writing a download state file, which determines what the node would read after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Written,
    Absent,
    /// The file may have either the old or the new content.
    Unknown,
}

impl XetStateFiles {
    /// Loads the state files in `folder`, and deletes those older than [`MAX_AGE`]. Does blocking I/O.
    pub(super) fn open(folder: PathBuf) -> Self {
        let mut startup_contents = HashMap::new();
        for entry in entries(&folder).into_iter().take(2 * MAX_FILES) {
            if age(&entry) > MAX_AGE {
                drop(fs::remove_file(entry.path()));
            } else {
                let content =
                    read(&entry.path()).ok_or_log("a saved download by Xet cannot be read");
                startup_contents.extend(entry.file_name().into_string().ok().zip(content));
            }
        }
        Self {
            folder,
            startup_contents: Mutex::new(startup_contents),
            write_permits: Arc::new(Semaphore::new(MAX_WRITERS)),
        }
    }

    /// Takes the content that file `name` had at startup. Later calls return `None`, because that content is then outdated.
    pub(crate) fn take(&self, name: &str) -> Option<Vec<u8>> {
        self.startup_contents.lock().remove(name)
    }

    /// Durably replaces the file `name` with `content`. If that fails, tries to delete the outdated file. Once the write has started, this
    /// method waits for it without a timeout. An abandoned write could otherwise change the file after the method has returned.
    pub(crate) async fn write(&self, name: &str, content: Vec<u8>) -> WriteOutcome {
        let Ok(Ok(permit)) =
            timeout(WRITE_TIMEOUT, self.write_permits.clone().acquire_owned()).await
        else {
            return WriteOutcome::Unknown;
        };
        let folder = self.folder.clone();
        let path = folder.join(name);
        let work = move || {
            let _permit = permit;
            write_or_remove(&folder, &path, &content)
        };
        spawn_blocking(work).await.unwrap_or(WriteOutcome::Unknown)
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = fs::read(path)?;
    match bytes.split_first_chunk::<8>() {
        Some((sum, content)) if *sum == checksum(content) => Ok(content.to_vec()),
        _ => Err(io::Error::new(ErrorKind::InvalidData, "the file does not match its checksum")),
    }
}

fn write_or_remove(folder: &Path, path: &Path, content: &[u8]) -> WriteOutcome {
    if !path.exists() {
        prune(folder, MAX_FILES);
    }
    let Err(error) = replace_file(path, &[checksum(content).as_slice(), content].concat()) else {
        return WriteOutcome::Written;
    };
    tracing::warn!(%error, "a download by Xet is not saved, so a restart would end it; check --data-dir");
    if remove(folder, path).is_ok() { WriteOutcome::Absent } else { WriteOutcome::Unknown }
}

fn remove(folder: &Path, path: &Path) -> io::Result<()> {
    // Check for a missing file first. On a read-only file system, removal fails with a read-only error even if the file does not exist.
    let error_kind = fs::metadata(path).err().map(|error| error.kind());
    if matches!(error_kind, Some(ErrorKind::NotFound | ErrorKind::NotADirectory)) {
        return Ok(());
    }
    fs::remove_file(path)?;
    File::open(folder)?.sync_all()
}

fn prune(folder: &Path, max_files: usize) {
    let mut files = entries(folder);
    if files.len() >= max_files {
        files.sort_by_cached_key(|entry| Reverse(age(entry)));
        for entry in files.iter().take(files.len() - max_files / 2) {
            drop(fs::remove_file(entry.path()));
        }
    }
}

fn entries(folder: &Path) -> Vec<DirEntry> {
    fs::read_dir(folder).into_iter().flatten().map_while(Result::ok).collect()
}

fn age(entry: &DirEntry) -> Duration {
    let modified_at = entry.metadata().and_then(|metadata| metadata.modified());
    modified_at.ok().and_then(|time| time.elapsed().ok()).unwrap_or_default()
}

fn checksum(content: &[u8]) -> [u8; 8] {
    crc_fast::checksum(CrcAlgorithm::Crc64Nvme, content).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn write(folder: &Path, name: &str) -> WriteOutcome {
        write_or_remove(folder, &folder.join(name), b"sums")
    }

    #[test]
    fn only_a_sound_file_is_found_and_only_once() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(write(dir.path(), "sound"), WriteOutcome::Written);
        let sound = fs::read(dir.path().join("sound")).unwrap();
        for at in 0..sound.len() {
            let mut flipped = sound.clone();
            flipped[at] ^= 1;
            fs::write(dir.path().join(format!("flipped{at}")), flipped).unwrap();
            fs::write(dir.path().join(format!("cut{at}")), &sound[..at]).unwrap();
        }
        let files = XetStateFiles::open(dir.path().to_owned());
        assert_eq!(files.take("sound").unwrap(), b"sums");
        assert!(files.startup_contents.lock().is_empty());
    }

    #[test]
    fn a_file_that_cannot_be_replaced_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "a");
        fs::create_dir(dir.path().join("a.new")).unwrap();
        assert_eq!(write(dir.path(), "a"), WriteOutcome::Absent);
        fs::create_dir(dir.path().join("a")).unwrap();
        assert_eq!(write(dir.path(), "a"), WriteOutcome::Unknown);
    }

    #[test]
    fn old_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        for hours in [0, 3, 4, 5] {
            let file = File::create(dir.path().join(hours.to_string())).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_hours(hours)).unwrap();
        }
        let left = || ["0", "3", "4", "5"].map(|name| dir.path().join(name).exists());
        prune(dir.path(), 4);
        assert_eq!(left(), [true, true, false, false]);
        XetStateFiles::open(dir.path().to_owned());
        assert_eq!(left(), [true, false, false, false]);
    }
}
