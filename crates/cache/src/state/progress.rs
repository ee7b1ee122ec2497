//! The written parts of an unfinished body, shared by its writer and its readers.
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error::CacheError;
use crate::format::location::Location;

/// The progress of a body's writer.
#[derive(Debug, Default)]
pub(crate) struct WriteProgress {
    state: Mutex<ProgressState>,
    state_changed: Notify,
    /// The body's ID, once assigned.
    pub(crate) body_id: OnceLock<u64>,
}

/// A piece of a large body that is already in the cache file, while the rest is still being stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WrittenPart {
    /// The hash under which the part is indexed once it is committed.
    pub(crate) hash: u64,
    pub(crate) location: Location,
    /// The full sequence number of the part's segment. `location` holds only the low bits.
    pub(crate) seq: u64,
}

#[derive(Debug, Default)]
struct ProgressState {
    /// The parts written to disk so far, each with the body offset at which it ends.
    parts: Vec<(WrittenPart, u64)>,
    outcome: Option<BodyWriteOutcome>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyWriteOutcome {
    /// The whole body is on the device.
    Complete,
    /// The writer was dropped before the body was complete.
    Aborted,
}

/// The result of looking up an offset in a body that is being written.
enum OffsetLookup {
    /// The part that contains the offset, and the start and end of the remaining bytes within that part.
    Part((WrittenPart, u64, u64)),
    End(BodyWriteOutcome),
    Pending,
}

impl ProgressState {
    fn look_up_offset(&self, offset: u64) -> OffsetLookup {
        let index = self.parts.partition_point(|(_, end)| *end <= offset);
        let start = index.checked_sub(1).map_or(0, |previous| self.parts[previous].1);
        match (self.parts.get(index), self.outcome) {
            (Some((part, end)), _) => OffsetLookup::Part((*part, offset - start, end - start)),
            (None, Some(outcome)) => OffsetLookup::End(outcome),
            (None, None) => OffsetLookup::Pending,
        }
    }
}

impl WriteProgress {
    pub(crate) fn add(&self, part: WrittenPart, bytes: u64) {
        let mut state = self.state.lock();
        let start = state.parts.last().map_or(0, |(_, end)| *end);
        state.parts.push((part, start + bytes));
        drop(state);
        self.state_changed.notify_waiters();
    }

    pub(crate) fn finish(&self) {
        self.end(BodyWriteOutcome::Complete);
    }

    /// Waits until body offset `offset` is on disk. Returns the part that contains it, with the start and end of the remaining bytes in
    /// that part, or `None` at the end of the body.
    pub(crate) async fn part_at(
        &self,
        offset: u64,
    ) -> Result<Option<(WrittenPart, u64, u64)>, CacheError> {
        loop {
            let changed = self.state_changed.notified();
            let step = self.state.lock().look_up_offset(offset);
            match step {
                OffsetLookup::Part(part) => return Ok(Some(part)),
                OffsetLookup::End(BodyWriteOutcome::Complete) => return Ok(None),
                OffsetLookup::End(BodyWriteOutcome::Aborted) => return Err(CacheError::Closed),
                OffsetLookup::Pending => {}
            }
            changed.await;
        }
    }

    pub(crate) fn change_parts(&self, mut change: impl FnMut(&mut WrittenPart)) {
        self.state.lock().parts.iter_mut().for_each(|(part, _)| change(part));
    }

    fn end(&self, outcome: BodyWriteOutcome) {
        self.state.lock().outcome.get_or_insert(outcome);
        self.state_changed.notify_waiters();
    }
}

/// The writer's handle of a [`WriteProgress`]. Notifies readers when the writer is dropped.
#[derive(Debug, Default)]
pub(crate) struct ProgressReporter(pub(crate) Arc<WriteProgress>);

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        self.0.end(BodyWriteOutcome::Aborted);
    }
}
