//! [`HashCheck`]: verifies a file against a lock file's hashes.
use std::collections::HashSet;
use std::io::{self, Seek as _, Write as _};

use straightway_mirrors::lock::LockHash;
use straightway_mirrors::record::RecordKind;
use straightway_mirrors::{Checksum, ChecksumAlgorithm, Hasher};
use tempfile::SpooledTempFile;
use tokio::task::spawn_blocking;

use crate::client::error::WarmError;

/// A longer file that has to be unpacked waits for that in a temporary file.
const MAX_BUFFERED_BYTES: usize = 4 << 20;
/// Maximum length of a file that has to be unpacked.
const MAX_PACKED_BYTES: usize = 512 << 20;

/// Hashes a response body, and checks the result against the hashes that a lock file allows.
pub(crate) struct HashCheck<'a> {
    path: &'a str,
    allowed_hashes: &'a [LockHash],
    hashers: Vec<Hasher>,
    md5: Option<Checksum>,
    packed_copy: Option<(RecordKind, SpooledTempFile)>,
    len: usize,
}

impl<'a> HashCheck<'a> {
    /// Creates a check of the file at `path` against the `allowed_hashes`. If there are none, every body passes.
    pub(crate) fn new(path: &'a str, allowed_hashes: &'a [LockHash]) -> Self {
        let mut check = Self {
            path,
            allowed_hashes,
            hashers: Vec::new(),
            md5: None,
            packed_copy: None,
            len: 0,
        };
        let mut algorithms = HashSet::new();
        for hash in allowed_hashes {
            match hash {
                LockHash::Digest(digest) if algorithms.insert(digest.algorithm()) => {
                    check.hashers.extend(digest.hasher(None));
                }
                LockHash::Digest(_) => {}
                LockHash::Md5(_) => check.md5 = Some(Checksum::new(ChecksumAlgorithm::Md5)),
                LockHash::Unpacked(kind, _) => {
                    check.packed_copy = Some((*kind, SpooledTempFile::new(MAX_BUFFERED_BYTES)));
                }
            }
        }
        check
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) -> Result<(), WarmError> {
        self.hashers.iter_mut().for_each(|hasher| hasher.update(bytes));
        self.md5.iter_mut().for_each(|md5| md5.update(bytes));
        let Some((_, copy)) = &mut self.packed_copy else { return Ok(()) };
        self.len += bytes.len();
        if self.len > MAX_PACKED_BYTES {
            let reason =
                format!("is longer than {} MiB, so no client takes it", MAX_PACKED_BYTES >> 20);
            return Err(WarmError::unusable(self.path, reason));
        }
        copy.write_all(bytes).map_err(|error| {
            let reason = format!("cannot be copied to check its hash ({error}); check TMPDIR");
            WarmError::unusable(self.path, reason)
        })
    }

    pub(crate) async fn finish(self) -> Result<(), WarmError> {
        let digests = self.hashers.iter().map(|hasher| LockHash::Digest(hasher.actual()));
        let md5 = self.md5.map(|md5| LockHash::Md5(md5.into_hex()));
        let mut actual_hashes: Vec<_> = digests.chain(md5).collect();
        if let Some((kind, copy)) = self.packed_copy {
            let path = self.path.to_owned();
            let hashing = spawn_blocking(move || hash_unpacked(kind, &path, copy));
            let hash = hashing.await.map_err(io::Error::other).flatten().map_err(|error| {
                WarmError::unusable(
                    self.path,
                    format!("cannot be unpacked to check its hash: {error}"),
                )
            })?;
            actual_hashes.push(LockHash::Unpacked(kind, hash));
        }
        match actual_hashes.first() {
            Some(actual) if !actual_hashes.iter().any(|it| self.allowed_hashes.contains(it)) => {
                let reason = format!(
                    "has another hash than the lock allows, {actual}; check that the lock was made with this index"
                );
                Err(WarmError::unusable(self.path, reason))
            }
            _ => Ok(()),
        }
    }
}

fn hash_unpacked(kind: RecordKind, path: &str, mut file: SpooledTempFile) -> io::Result<String> {
    file.rewind()?;
    kind.family().plain_files().ok_or(io::ErrorKind::Unsupported)?.hash_unpacked(path, &mut file)
}
