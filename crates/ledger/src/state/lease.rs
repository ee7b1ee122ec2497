//! [`Lease`]: the files that a running command needs, and what has happened to them meanwhile.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::item::File;
use crate::error::LedgerError;
use crate::names::Text;

/// Most purged tags that a lease remembers.
const MAX_PURGED_TAGS: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// The number of the change that has last renewed it.
    pub(crate) renewal: u64,
    /// The bytes under each key.
    pub(crate) keys: BTreeMap<Text, u64>,
    pub(crate) purged_keys: BTreeSet<Text>,
    /// The keys that `rm` would have freed without the lease.
    pub(crate) removed_keys: BTreeSet<Text>,
    /// The tags of a file are known only once it is stored, so all purged ones are remembered.
    purged_tags: BTreeSet<Text>,
    has_too_many_tags: bool,
    /// The beginning of the JSON of a command that does not fit into one change.
    pub(crate) staged: String,
}

impl Lease {
    pub(crate) fn note_purged_tag(&mut self, tag: &Text) {
        self.purged_tags.insert(tag.clone());
        if self.purged_tags.len() > MAX_PURGED_TAGS {
            self.purged_tags.clear();
            self.has_too_many_tags = true;
        }
    }

    /// Fails unless the lease has protected a file ever since the command could check it.
    pub(crate) fn check(&self, file: &File) -> Result<(), LedgerError> {
        let has_purged_tag = |tag| self.has_too_many_tags || self.purged_tags.contains(tag);
        if file.keys().any(|(key, _)| self.purged_keys.contains(key))
            || file.purge_tags.iter().any(has_purged_tag)
        {
            return Err(LedgerError::Purged(file.key.clone()));
        }
        if !file.keys().all(|(key, _)| self.keys.contains_key(key)) {
            return Err(LedgerError::NotLeased(file.key.clone()));
        }
        Ok(())
    }
}
