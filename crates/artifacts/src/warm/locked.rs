//! Verifies downloads against a lock file's hashes.
use std::collections::HashSet;

use straightway_mirrors::{Digest, Hasher};

use crate::client::error::WarmError;

/// Hashes a response body, and checks the result against the digests that a lock file allows.
pub(super) struct HashCheck<'a> {
    allowed_digests: &'a [Digest],
    hashers: Vec<Hasher>,
}

impl<'a> HashCheck<'a> {
    /// Creates a check against the `allowed_digests`. If there are none, every body passes.
    pub(super) fn new(allowed_digests: &'a [Digest]) -> Self {
        let mut algorithms = HashSet::new();
        let one_per_algorithm =
            allowed_digests.iter().filter(|digest| algorithms.insert(digest.algorithm()));
        Self {
            allowed_digests,
            hashers: one_per_algorithm.filter_map(|digest| digest.hasher(None)).collect(),
        }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.hashers.iter_mut().for_each(|hasher| hasher.update(bytes));
    }

    pub(super) fn finish(self, path: &str) -> Result<(), WarmError> {
        let is_allowed =
            self.hashers.iter().any(|hasher| self.allowed_digests.contains(&hasher.actual()));
        let Some(failed_hasher) = self.hashers.first().filter(|_| !is_allowed) else {
            return Ok(());
        };
        let reason = format!(
            "has another hash than the lock allows, {}; check that the lock was made with this index",
            failed_hasher.actual()
        );
        Err(WarmError::unusable(path, reason))
    }
}
