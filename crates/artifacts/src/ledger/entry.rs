//! The entries of the cluster's log that concern the ledger.
//!
//! ```text
//!  0 kind   1 number u64   9 offset u64   17 bytes
//! ```
//! The number is a random ID that all entries of one change share. If a change's JSON is too long for one entry, it is split into *parts*,
//! which take effect only when the last entry is applied.
use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use straightway_ledger::Change;
use thiserror::Error;

const KIND_BOOTSTRAP: u8 = b'F';
const KIND_PART: u8 = b'P';
const KIND_COMMIT: u8 = b'C';
/// Maximum payload of one log entry, which must fit into one request to the leader. Larger changes are split.
const PART_BYTES: usize = 48 << 10;
/// Maximum total size of the buffered fragments of incomplete changes. On overflow the oldest change is dropped. If that change is later
/// committed, this member must fetch the ledger from a peer.
const MAX_STAGED_BYTES: usize = 1 << 30;
/// Maximum number of incomplete changes whose fragments are buffered. On overflow the oldest change is dropped.
const MAX_STAGED_CHANGES: usize = 64;

/// A decoded Raft log entry that concerns the ledger.
#[derive(Debug, PartialEq)]
pub(super) enum LogEntry {
    /// Creates the cluster's ledger (its list of protected and imported artifacts) from the local ledger of the member that proposed this
    /// entry. The value is a random number by which that member recognises its own entry.
    Bootstrap(u64),
    /// A fully reassembled change, with the random ID that its log entries share.
    Change(u64, Box<Change>),
    /// A change that cannot be decoded, because a fragment is missing or a later release wrote it.
    Unreadable(EntryError),
}

/// Why a log entry cannot be decoded.
#[derive(Debug, PartialEq, Error)]
pub(super) enum EntryError {
    #[error("the entry ends within its header")]
    Truncated,
    #[error("this release does not know entries of kind {0}")]
    UnknownKind(u8),
    #[error("an earlier part of the change is missing")]
    MissingPart,
    #[error("this release cannot parse the change: {0}")]
    Json(String),
}

pub(super) fn encode_bootstrap(attempt_id: u64) -> Bytes {
    encode(KIND_BOOTSTRAP, attempt_id, 0, &[])
}

/// Splits the change `json` into log entries that share the ID `change_id`. Returns the leading fragments, which may be committed in any
/// order, and the final entry, which must be committed last. Returns `None` if no member could stage the change.
pub(super) fn encode_change(change_id: u64, json: &[u8]) -> Option<(Vec<Bytes>, Bytes)> {
    if json.len() > MAX_STAGED_BYTES {
        return None;
    }
    let (leading_bytes, final_bytes) = json.split_at(json.len().saturating_sub(PART_BYTES));
    let parts = leading_bytes
        .chunks(PART_BYTES)
        .enumerate()
        .map(|(index, part)| encode(KIND_PART, change_id, index * PART_BYTES, part));
    Some((parts.collect(), encode(KIND_COMMIT, change_id, leading_bytes.len(), final_bytes)))
}

fn encode(kind: u8, id: u64, offset: usize, bytes: &[u8]) -> Bytes {
    [&[kind][..], &id.to_le_bytes(), &(offset as u64).to_le_bytes(), bytes].concat().into()
}

/// Decodes Raft log entries in order, and reassembles changes that span several entries.
#[derive(Debug, Default)]
pub(super) struct EntryReader {
    /// The partly received changes, the oldest first, as `(change ID, fragments by byte offset)`.
    staged_changes: Vec<(u64, BTreeMap<u64, Vec<u8>>)>,
    staged_bytes: usize,
}

impl EntryReader {
    /// Decodes the next log entry. Returns `None` if the entry is only a fragment of a change, which is buffered.
    pub(super) fn read(&mut self, mut bytes: &[u8]) -> Option<LogEntry> {
        let (Ok(kind), Ok(id), Ok(offset)) =
            (bytes.try_get_u8(), bytes.try_get_u64_le(), bytes.try_get_u64_le())
        else {
            return Some(LogEntry::Unreadable(EntryError::Truncated));
        };
        Some(match kind {
            KIND_BOOTSTRAP => LogEntry::Bootstrap(id),
            KIND_PART => {
                self.stage(id, offset, bytes);
                return None;
            }
            KIND_COMMIT => self
                .complete(id, offset, bytes)
                .map_or_else(LogEntry::Unreadable, |change| LogEntry::Change(id, change)),
            _ => LogEntry::Unreadable(EntryError::UnknownKind(kind)),
        })
    }

    fn stage(&mut self, change_id: u64, offset: u64, part: &[u8]) {
        let index = self.staged_index(change_id).unwrap_or_else(|| {
            self.staged_changes.push((change_id, BTreeMap::new()));
            self.staged_changes.len() - 1
        });
        let replaced = self.staged_changes[index].1.insert(offset, part.to_vec());
        self.staged_bytes = self.staged_bytes + part.len() - replaced.map_or(0, |part| part.len());
        while self.staged_changes.len() > MAX_STAGED_CHANGES || self.staged_bytes > MAX_STAGED_BYTES
        {
            self.take_staged(0);
        }
    }

    fn complete(
        &mut self,
        change_id: u64,
        offset: u64,
        final_part: &[u8],
    ) -> Result<Box<Change>, EntryError> {
        let parts = self.staged_index(change_id).map_or_default(|index| self.take_staged(index));
        let mut json = Vec::new();
        for (offset, part) in
            parts.iter().map(|(offset, part)| (*offset, &part[..])).chain([(offset, final_part)])
        {
            if offset != json.len() as u64 {
                return Err(EntryError::MissingPart);
            }
            json.extend_from_slice(part);
        }
        serde_json::from_slice(&json).map_err(|error| EntryError::Json(error.to_string()))
    }

    fn staged_index(&self, change_id: u64) -> Option<usize> {
        self.staged_changes.iter().position(|(id, _)| *id == change_id)
    }

    fn take_staged(&mut self, index: usize) -> BTreeMap<u64, Vec<u8>> {
        let (_, parts) = self.staged_changes.remove(index);
        self.staged_bytes -= parts.values().map(Vec::len).sum::<usize>();
        parts
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use straightway_ledger::{Action, ChangeStamp, Command, Purge};

    use super::*;

    fn change(key_bytes: usize) -> Change {
        let purges = vec![Purge::Key("k".repeat(key_bytes).into())];
        Change {
            stamp: ChangeStamp::default(),
            action: Action::Commit(None, Command::Purge { purges, tagged_keys: Vec::new() }),
        }
    }

    #[test]
    fn a_change_that_no_member_could_stage_is_refused() {
        // Zeroed pages take no memory until they are written.
        assert!(encode_change(7, &vec![0; MAX_STAGED_BYTES + 1]).is_none());
    }

    #[test]
    fn a_long_change_counts_from_its_last_entry_and_only_with_all_parts() {
        for key_bytes in [1, PART_BYTES, 3 * PART_BYTES] {
            let (parts, last) =
                encode_change(7, &serde_json::to_vec(&change(key_bytes)).unwrap()).unwrap();
            for skipped in 0..=parts.len() {
                let mut reader = EntryReader::default();
                for (_, part) in parts.iter().enumerate().rev().filter(|(at, _)| *at != skipped) {
                    assert_eq!(reader.read(part), None);
                }
                let partial = LogEntry::Unreadable(EntryError::MissingPart);
                let whole = LogEntry::Change(7, Box::new(change(key_bytes)));
                assert_eq!(
                    reader.read(&last),
                    Some(if skipped < parts.len() { partial } else { whole })
                );
                assert_eq!(reader.staged_bytes, 0);
            }
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic_or_grow_without_bounds(entries in prop::collection::vec((0..4_usize, 0..100_u64, 0..3_usize, any::<Vec<u8>>()), 0..200)) {
            let mut reader = EntryReader::default();
            for (kind, number, offset, bytes) in entries {
                reader.read(&bytes);
                reader.read(&encode([KIND_PART, KIND_PART, KIND_COMMIT, 0][kind], number, offset, &bytes));
                prop_assert!(reader.staged_changes.len() <= MAX_STAGED_CHANGES);
            }
        }
    }
}
