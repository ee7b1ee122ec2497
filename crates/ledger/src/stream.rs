//! The stored form of a ledger: lines of JSON.
//!
//! ```text
//! {"id":…}           a Snapshot
//! [[…],[…]]          batches with further items and tags of it, which are read side by side
//! {"stamp":…}        the Changes since
//! ```
use serde::Serialize;
use thiserror::Error;

use crate::change::Change;
use crate::effects::Effects;
use crate::error::LedgerError;
use crate::ledger::Ledger;
use crate::names::{ItemId, TagId};
use crate::parallel;
use crate::state::{Item, Snapshot, TagHistory};

/// Maximum number of items, and separately of tags, on one line of the serialized stream.
const BATCH_LEN: usize = 1024;

type Batch = (Vec<(ItemId, Item)>, Vec<(TagId, TagHistory)>);

/// Why a serialized ledger cannot be loaded.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The snapshot, or one of its batches, is not the expected JSON.
    #[error("its snapshot cannot be parsed: {0}")]
    Snapshot(serde_json::Error),
    /// A change is not the expected JSON.
    #[error("one of its changes cannot be parsed: {0}")]
    Change(serde_json::Error),
    /// The ledger rejects a change that it once accepted.
    #[error("one of its changes is rejected: {0}")]
    Rejected(LedgerError),
}

impl Snapshot {
    /// Serializes the snapshot as the start of a stream for [`Ledger::replay`]. Later changes are appended as one JSON line each.
    pub fn into_stream(mut self) -> Vec<u8> {
        let mut items = std::mem::take(&mut self.content.items).into_iter();
        let mut tags = std::mem::take(&mut self.content.tags).into_iter();
        let mut stream = Vec::new();
        write_line(&mut stream, &self);
        while items.len() + tags.len() > 0 {
            let batch: Batch =
                (items.by_ref().take(BATCH_LEN).collect(), tags.by_ref().take(BATCH_LEN).collect());
            write_line(&mut stream, &batch);
        }
        stream
    }
}

impl Ledger {
    /// Rebuilds a ledger from `stream`, and returns it with the effects of the last change.
    ///
    /// A long stream is read on several threads.
    pub fn replay(stream: &str) -> Result<(Self, Effects), ReplayError> {
        let mut lines = stream.lines().peekable();
        let snapshot_line = lines.next().unwrap_or_default();
        let mut snapshot: Snapshot =
            serde_json::from_str(snapshot_line).map_err(ReplayError::Snapshot)?;
        let batches = std::iter::from_fn(|| lines.next_if(|line| line.starts_with('[')));
        let batches = parallel::map(batches.collect(), serde_json::from_str::<Batch>);
        let batches: Result<Vec<Batch>, _> = batches.into_iter().collect();
        let (items, tags): (Vec<_>, Vec<_>) =
            batches.map_err(ReplayError::Snapshot)?.into_iter().unzip();
        snapshot.content.items.append(&mut items.into_iter().flatten().collect());
        snapshot.content.tags.append(&mut tags.into_iter().flatten().collect());
        let mut ledger = Self::restore(snapshot);
        let mut effects = Effects::default();
        for line in lines {
            let change: Change = serde_json::from_str(line).map_err(ReplayError::Change)?;
            effects = ledger.apply(change).map_err(ReplayError::Rejected)?;
        }
        Ok((ledger, effects))
    }
}

fn write_line(stream: &mut Vec<u8>, value: &impl Serialize) {
    // Serialization cannot fail, because every map in a ledger has strings or numbers as keys.
    drop(serde_json::to_writer(&mut *stream, value));
    stream.push(b'\n');
}
