//! The stored form of a ledger: lines of JSON.
//!
//! ```text
//! {"id":…}           a Snapshot
//! [[…],[…]]          batches with further items and tags of it, which are read side by side
//! {"stamp":…}        the Changes since
//! ```
use serde::Serialize;

use crate::change::Change;
use crate::effects::Effects;
use crate::ledger::Ledger;
use crate::names::{ItemId, TagId};
use crate::parallel;
use crate::state::{Item, Snapshot, TagHistory};

/// Maximum number of items, and separately of tags, on one line of the serialized stream.
const BATCH_LEN: usize = 1024;

type Batch = (Vec<(ItemId, Item)>, Vec<(TagId, TagHistory)>);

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
    /// Rebuilds a ledger from `stream`, and returns it with the effects of the last change. Returns `None` if the stream is corrupt.
    ///
    /// A long stream is read on several threads.
    pub fn replay(stream: &str) -> Option<(Self, Effects)> {
        let mut lines = stream.lines().peekable();
        let mut snapshot: Snapshot = serde_json::from_str(lines.next()?).ok()?;
        let batches = std::iter::from_fn(|| lines.next_if(|line| line.starts_with('[')));
        let batches = parallel::map(batches.collect(), |line| serde_json::from_str(line).ok());
        let batches: Option<Vec<Batch>> = batches.into_iter().collect();
        let (items, tags): (Vec<_>, Vec<_>) = batches?.into_iter().unzip();
        snapshot.content.items.append(&mut items.into_iter().flatten().collect());
        snapshot.content.tags.append(&mut tags.into_iter().flatten().collect());
        let mut ledger = Self::restore(snapshot);
        let mut effects = Effects::default();
        for line in lines {
            effects = ledger.apply(serde_json::from_str::<Change>(line).ok()?).ok()?;
        }
        Some((ledger, effects))
    }
}

fn write_line(stream: &mut Vec<u8>, value: &impl Serialize) {
    // All maps of a ledger have texts or numbers as keys, so this cannot fail.
    drop(serde_json::to_writer(&mut *stream, value));
    stream.push(b'\n');
}
