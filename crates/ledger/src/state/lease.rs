//! [`Lease`]: the files that a running command needs, and what has happened to them meanwhile.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::discard::Discard;
use super::file::File;
use crate::error::LedgerError;
use crate::names::Text;

/// Maximum number of purged tags that a lease remembers. Beyond this limit, the lease treats every tag as purged.
const MAX_PURGED_TAGS: usize = 1024;

/// The files in use by a running command. `rm` does not delete them while the lease lasts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The sequence number of the ledger change that last renewed the lease.
    pub(crate) renewal: u64,
    pub(crate) phase: LeasePhase,
    pub(crate) member: Option<u64>,
    /// The leased files, by key.
    pub(crate) files: BTreeMap<Text, File>,
    /// The cache keys of files that were purged during the lease. The command can no longer commit these files.
    pub(crate) purged_keys: BTreeSet<Text>,
    /// Deletions of cached responses that are deferred until this lease ends.
    pub(crate) withheld: BTreeSet<Discard>,
    /// All tags purged during the lease. They are checked at commit, because a file's tags are unknown until it is stored.
    purged_tags: BTreeSet<Text>,
    has_too_many_tags: bool,
}

/// How much protection a lease gives its files. A renewal never takes a lease back to an earlier phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeasePhase {
    /// The files may be evicted, because the command is not going to keep them.
    #[default]
    Unprotected,
    /// The files are being stored. Space is reserved for them, and they are protected from eviction.
    Storing,
    /// The files are stored and are being replicated. They remain protected from eviction.
    Copying,
}

impl Lease {
    /// How much protection the lease gives its files.
    pub fn phase(&self) -> LeasePhase {
        self.phase
    }

    /// The sequence number of the ledger change that last renewed the lease.
    pub fn renewal(&self) -> u64 {
        self.renewal
    }

    /// Returns the cluster member that last renewed the lease, or `None` on a standalone node.
    pub fn member(&self) -> Option<u64> {
        self.member
    }

    /// The lease's files, by key.
    pub fn files(&self) -> impl Iterator<Item = &File> {
        self.files.values()
    }

    /// Whether the lease already covers `file`, so that adding it again would protect nothing more.
    pub fn covers(&self, file: &File) -> bool {
        self.files.get(&file.key).is_some_and(|leased_file| {
            (file.blob.is_none() || leased_file.blob == file.blob)
                && leased_file.bytes >= file.bytes
                && leased_file.is_indivisible >= file.is_indivisible
        })
    }

    /// Whether `rm` has asked to delete `file`, and this lease is deferring the deletion.
    pub fn defers_deletion_of(&self, file: &File) -> bool {
        self.withheld.contains(&Discard::Stem(file.key.clone()))
    }

    pub(crate) fn record_purged_tag(&mut self, tag: &Text) {
        self.purged_tags.insert(tag.clone());
        if self.purged_tags.len() > MAX_PURGED_TAGS {
            self.purged_tags.clear();
            self.has_too_many_tags = true;
        }
    }

    /// Checks that `file` is in the lease and has not been purged during the lease.
    pub(crate) fn check(&self, file: &File) -> Result<(), LedgerError> {
        let has_purged_tag = |tag| self.has_too_many_tags || self.purged_tags.contains(tag);
        if self.purged_keys.contains(&file.key) || file.purge_tags.iter().any(has_purged_tag) {
            return Err(LedgerError::Purged(file.host_and_path().1.into()));
        }
        if !self.files.contains_key(&file.key) {
            return Err(LedgerError::NotLeased(file.host_and_path().1.into()));
        }
        Ok(())
    }
}
