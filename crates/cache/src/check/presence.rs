//! Detects that an open cache file was deleted, replaced or truncated. A deleted file stays usable until it is closed, so nothing else
//! reveals that a restart will lose all objects.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::device::{CacheFile, Device};
use crate::sys::file::identity_and_len;
use crate::sys::identity::FileIdentity;

/// Whether the file of an open cache is still at its path, as it was when the cache was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Presence {
    /// The path still refers to the same file, and no truncation has been seen.
    InPlace,
    /// The path no longer exists, because the file was deleted or moved, or its device is gone.
    Missing,
    /// The path now refers to a different file or device.
    Replaced,
    /// The file was truncated. The missing bytes are lost, even if the file has grown again since.
    Truncated {
        /// The smallest file length observed since the cache was opened, in bytes.
        len: u64,
    },
}

/// The path and identity of an open cache file.
#[derive(Debug)]
pub(crate) struct FileAtPath {
    path: PathBuf,
    identity: FileIdentity,
    len: u64,
    shortest: AtomicU64,
}

impl FileAtPath {
    /// Records the path, identity and length of an open file. The identity is read from the descriptor, because `path` may already refer to
    /// a different file.
    pub(crate) fn from_file(path: &Path, file: &CacheFile) -> io::Result<Self> {
        // Store an absolute path, because the program may change its working directory later.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
        let metadata = file.metadata()?;
        // Record a length of 0 for a block device, because its metadata reports no length to compare with later.
        let len = if metadata.is_file() { file.len() } else { 0 };
        let identity = file.identity()?;
        Ok(Self { path, identity, len, shortest: AtomicU64::new(len) })
    }

    /// The placeholder for a device that has no path, such as a simulated disk.
    #[cfg(all(test, not(loom)))]
    pub(crate) fn nowhere() -> Self {
        let identity = FileIdentity::BlockDevice(0);
        Self { path: PathBuf::new(), identity, len: 0, shortest: AtomicU64::new(0) }
    }

    /// Checks whether the file at the path has been deleted, replaced or truncated since it was opened. Blocks.
    pub(crate) fn check(&self) -> io::Result<Presence> {
        use io::ErrorKind::{NotADirectory, NotFound};
        let (identity, len) = match identity_and_len(&self.path) {
            Ok(found) => found,
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {
                return Ok(Presence::Missing);
            }
            Err(error) => return Err(error),
        };
        if self.identity != identity {
            return Ok(Presence::Replaced);
        }
        let min_seen_len = self.shortest.fetch_min(len, Ordering::Relaxed).min(len);
        Ok(if min_seen_len < self.len {
            Presence::Truncated { len: min_seen_len }
        } else {
            Presence::InPlace
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;
    use crate::device::file::FileAccess;

    fn open(path: &Path) -> CacheFile {
        CacheFile::open_existing(path, FileAccess { portable: true }).expect("opened")
    }

    #[test]
    fn a_file_that_was_replaced_before_the_first_look_is_not_in_place() {
        let dir = tempfile::tempdir().expect("a folder");
        let [path, aside] = ["cache", "aside"].map(|name| dir.path().join(name));
        fs::write(&path, [1; 4096]).expect("made");
        let file = open(&path);
        fs::rename(&path, &aside).expect("moved");
        fs::copy(&aside, &path).expect("copied");
        let place = FileAtPath::from_file(&path, &file).expect("a place");
        assert_eq!(place.check().expect("a look"), Presence::Replaced);
    }

    #[test]
    fn a_file_that_comes_back_is_in_place_and_a_truncated_one_never_again() {
        let dir = tempfile::tempdir().expect("a folder");
        let [path, aside] = ["cache", "aside"].map(|name| dir.path().join(name));
        let file = File::create(&path).expect("made");
        file.set_len(8192).expect("filled");
        let place = FileAtPath::from_file(&path, &open(&path)).expect("a place");
        let look = || place.check().expect("a look");
        assert_eq!(look(), Presence::InPlace);
        fs::rename(&path, &aside).expect("moved");
        assert_eq!(look(), Presence::Missing);
        fs::copy(&aside, &path).expect("copied");
        assert_eq!(look(), Presence::Replaced);
        fs::rename(&aside, &path).expect("moved back");
        assert_eq!(look(), Presence::InPlace);
        file.set_len(4096).expect("cut");
        assert_eq!(look(), Presence::Truncated { len: 4096 });
        file.set_len(8192).expect("grown");
        assert_eq!(look(), Presence::Truncated { len: 4096 });
    }
}
