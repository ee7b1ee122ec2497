//! Reads the log after a stop or crash.
//!
//! Recovery accepts records as long as each one continues the checksum chain. Batches are flushed in order, so a break in the chain has two
//! possible causes. If an intact record of a later batch follows the break, flushed data is corrupt and recovery fails. If not, the node
//! stopped while writing the batch, and that whole batch is discarded.
use std::collections::VecDeque;

use raft::prelude::Entry;

use super::header::{HEADER_BYTES, SegmentHeader};
use super::prepare::{generation_of, segment_name};
use super::record::{self, ALIGN, RecordContent, RecordKind, RecordView};
use super::shape::LogOutline;
use super::volume::Volume;
use super::{LogOptions, Recovered};
use crate::error::ClusterError;

/// A page of zeros, used to recognise unwritten parts of a segment.
const ZERO_PAGE: [u8; 4096] = [0; 4096];

/// A segment with records.
#[derive(Debug)]
pub(super) struct UsedSegment {
    pub(super) header: SegmentHeader,
    /// The index of the highest valid entry in the segment.
    pub(super) top: u64,
}

/// The result of reading the log.
#[derive(Debug)]
pub(super) struct ScannedLog {
    pub(super) recovered: Recovered,
    pub(super) shape: LogOutline,
    /// The segments that contain records, oldest first. Writing resumes in the last segment, at offset `at`.
    pub(super) used: Vec<UsedSegment>,
    pub(super) at: u64,
    /// Whether an incomplete batch left bytes after offset `at`, which must be zeroed.
    pub(super) dirty: bool,
    /// Segments after the last one with records.
    pub(super) unused: Vec<SegmentHeader>,
    pub(super) chain: u32,
    pub(super) batch: u64,
    /// The sequence number for the next new segment.
    pub(super) next: u64,
}

impl ScannedLog {
    /// An empty log.
    pub(super) fn empty() -> Self {
        Self {
            recovered: Recovered::default(),
            shape: LogOutline::default(),
            used: Vec::new(),
            at: HEADER_BYTES as u64,
            dirty: false,
            unused: Vec::new(),
            chain: 0,
            batch: 0,
            next: 1,
        }
    }
}

/// Lists the sequence numbers of all segment files, in ascending order.
pub(super) fn generations(volume: &dyn Volume) -> Result<Vec<u64>, ClusterError> {
    let names = volume.list().map_err(ClusterError::file("list", volume.path("")))?;
    let mut generations: Vec<u64> = names.iter().filter_map(|name| generation_of(name)).collect();
    generations.sort_unstable();
    Ok(generations)
}

/// Reads the log. Returns `None` if there is none.
pub(super) fn recover(
    volume: &dyn Volume,
    options: &LogOptions,
) -> Result<Option<ScannedLog>, ClusterError> {
    let generations = generations(volume)?;
    let Some(newest) = generations.last() else { return Ok(None) };
    let next = newest
        .checked_add(1)
        .ok_or_else(|| corrupt(volume, *newest, 0, "no generation follows"))?;
    let mut walk = Walk::new(volume);
    let mut unused = Vec::new();
    for generation in generations {
        let name = segment_name(generation);
        let path = volume.path(&name);
        let data = volume.read(&name).map_err(ClusterError::file("read", &path))?;
        let header = SegmentHeader::read(&data, &path, generation, options.storage)?;
        if walk.ended {
            walk.scan_torn_tail(&data, HEADER_BYTES, &header)?;
            unused.push(header);
        } else if !walk.scan_segment(&data, header)? {
            unused.push(header);
        }
    }
    walk.into_scanned_log(unused, next).map(Some)
}

fn corrupt(volume: &dyn Volume, generation: u64, at: usize, reason: &str) -> ClusterError {
    let path = volume.path(&segment_name(generation));
    ClusterError::Corrupt { path, offset: at as u64, reason: reason.to_owned() }
}

struct Walk<'a> {
    volume: &'a dyn Volume,
    log: Replay,
    used: Vec<UsedSegment>,
    /// The offset after the last complete batch in the last segment of `used`.
    at: usize,
    chain: u32,
    batch: u64,
    /// Whether the end of the log was found, so that later segments can add no batch.
    ended: bool,
    broken: (u64, usize),
    torn: u64,
    dirty: bool,
}

impl<'a> Walk<'a> {
    fn new(volume: &'a dyn Volume) -> Self {
        Self {
            volume,
            log: Replay::default(),
            used: Vec::new(),
            at: HEADER_BYTES,
            chain: 0,
            batch: 0,
            ended: false,
            broken: (0, 0),
            torn: 0,
            dirty: false,
        }
    }

    /// Replays the complete batches of a segment, and checks the rest of it for a torn write. Returns `false` if the segment has no
    /// complete batch.
    fn scan_segment(&mut self, data: &[u8], header: SegmentHeader) -> Result<bool, ClusterError> {
        let mut chain = self.chain;
        let mut staged: Vec<RecordContent> = Vec::new();
        let mut at = HEADER_BYTES;
        let mut end = HEADER_BYTES;
        while let Some(view) = record::read(data, at, header.salt) {
            if at == HEADER_BYTES && self.used.is_empty() && view.head.kind == RecordKind::Start {
                // The oldest segment has no predecessor to check against, so take the previous checksum and batch number from its first
                // record.
                chain = view.head.prev;
                self.batch = view.head.batch.saturating_sub(1);
            }
            if !self.is_next_record(&view, chain, at) {
                break;
            }
            let Some(op) = view.parse_content() else {
                return Err(corrupt(
                    self.volume,
                    header.generation,
                    at,
                    "a record of no known meaning",
                ));
            };
            staged.push(op);
            at = view.end;
            chain = view.sum;
            if view.is_last() {
                if end == HEADER_BYTES {
                    self.used.push(UsedSegment { header, top: 0 });
                }
                for op in staged.drain(..) {
                    let applied = self.log.apply(op, &mut self.used);
                    applied
                        .map_err(|reason| corrupt(self.volume, header.generation, end, &reason))?;
                }
                end = at;
                self.at = at;
                self.chain = chain;
                self.batch = view.head.batch;
            }
        }
        let used = end > HEADER_BYTES;
        // Writing resumes in the last segment with a complete batch, or in the first segment if the log has no such batch.
        let may_resume_here = used || self.used.is_empty();
        if may_resume_here {
            self.broken = (header.generation, at);
        }
        // Unused space does not mark the end of the log, because the writer moves to the next segment when a batch does not fit. The log is
        // known to end here only if the segment has a torn batch or no complete batch.
        let records = (at - end) as u64 + self.scan_torn_tail(data, at, &header)?;
        self.ended = records > 0 || !used;
        let mut torn = records;
        if !header.recycled && records == (at - end) as u64 {
            // Count any remaining non-zero bytes as part of the torn write. Recycled segments are excluded, because their unused space
            // still holds old records.
            torn += len_without_zeros(data).saturating_sub(at) as u64;
        }
        if may_resume_here {
            self.torn = torn;
            self.dirty = torn > 0;
        } else {
            self.torn += torn;
        }
        Ok(end > HEADER_BYTES)
    }

    fn is_next_record(&self, view: &RecordView<'_>, chain: u32, at: usize) -> bool {
        let head = view.head;
        head.prev == chain
            && Some(head.batch) == self.batch.checked_add(1)
            && (head.kind == RecordKind::Start) == (at == HEADER_BYTES)
    }

    /// Scans `data` from offset `from` for records left by an interrupted batch. Returns the distance in bytes from `from` to the end of
    /// the last such record. Fails on a record of any other batch, which means that flushed data is corrupt.
    fn scan_torn_tail(
        &mut self,
        data: &[u8],
        from: usize,
        header: &SegmentHeader,
    ) -> Result<u64, ClusterError> {
        let under_way = self.batch.checked_add(1);
        let mut at = from;
        let mut reach = 0;
        while at < data.len() {
            // Skip all-zero pages, which make up most of a segment. No record can start in them, because a record's kind is never 0.
            if data[at..].first_chunk() == Some(&ZERO_PAGE) {
                at += ZERO_PAGE.len();
                continue;
            }
            let Some(view) = record::read(data, at, header.salt) else {
                at += ALIGN;
                continue;
            };
            if Some(view.head.batch) != under_way {
                let (generation, broken) = self.broken;
                let later = self.volume.path(&segment_name(header.generation));
                let reason = format!(
                    "a flushed record is damaged, because a later one is intact (at byte {at} of {})",
                    later.display(),
                );
                return Err(corrupt(self.volume, generation, broken, &reason));
            }
            at = view.end;
            reach = at - from;
        }
        Ok(reach as u64)
    }

    fn into_scanned_log(
        self,
        unused: Vec<SegmentHeader>,
        next: u64,
    ) -> Result<ScannedLog, ClusterError> {
        let oldest = self.used.first().map(|used| &used.header).or(unused.first());
        let first = oldest.map_or(0, |header| header.generation);
        // If segment 1 is gone, the log must have held flushed records. Finding none therefore means that the log is corrupt.
        if self.used.is_empty() && first > 1 {
            return Err(corrupt(
                self.volume,
                first,
                HEADER_BYTES,
                "the first record of the log is gone",
            ));
        }
        let (shape, entries) = self
            .log
            .finish()
            .map_err(|reason| corrupt(self.volume, first, HEADER_BYTES, &reason))?;
        let recovered = Recovered {
            hard_state: shape.hard_state.clone().unwrap_or_default(),
            snapshot: shape.mark.clone(),
            entries: entries.into(),
            torn_bytes: self.torn,
        };
        Ok(ScannedLog {
            recovered,
            shape,
            used: self.used,
            at: self.at as u64,
            dirty: self.dirty,
            unused,
            chain: self.chain,
            batch: self.batch,
            next,
        })
    }
}

/// Rebuilds the log's state during recovery by replaying its records in order.
#[derive(Default)]
struct Replay {
    shape: Option<LogOutline>,
    entries: VecDeque<Entry>,
}

impl Replay {
    fn apply(&mut self, op: RecordContent, used: &mut [UsedSegment]) -> Result<(), String> {
        let Some(shape) = &mut self.shape else {
            let RecordContent::Start { term, index } = op else {
                return Err("the log has no beginning".to_owned());
            };
            self.shape = Some(LogOutline::with_base(index, term));
            return Ok(());
        };
        match op {
            RecordContent::Start { index, .. } if index != shape.last() => {
                return Err(format!(
                    "a segment begins behind entry {index}, and the log ends with {}",
                    shape.last()
                ));
            }
            RecordContent::Start { .. } => {}
            RecordContent::HardState(state) => shape.hard_state = Some(state),
            RecordContent::Entry(entry) => {
                if Some(entry.index) != shape.last().checked_add(1) {
                    return Err(format!("entry {} follows on entry {}", entry.index, shape.last()));
                }
                if let Some(used) = used.last_mut() {
                    used.top = entry.index;
                }
                shape.push(entry.term);
                self.entries.push_back(entry);
            }
            RecordContent::Truncate { from } => {
                let settled = shape.mark.as_ref().map_or(0, |mark| mark.index);
                if from <= settled || from > shape.last() {
                    return Err(format!(
                        "entries from {from} on are void, and {settled} is settled"
                    ));
                }
                let gone = shape.last() - from + 1;
                let left =
                    self.entries.len().saturating_sub(usize::try_from(gone).unwrap_or(usize::MAX));
                self.entries.truncate(left);
                shape.truncate(from);
                clamp_last_indexes(used.iter_mut().map(|used| &mut used.top), from);
            }
            RecordContent::Mark { mark, replaces } => {
                if !replaces && mark.index > shape.last() {
                    return Err(format!(
                        "the mark at {} is beyond entry {}",
                        mark.index,
                        shape.last()
                    ));
                }
                if replaces {
                    self.entries.clear();
                    clamp_last_indexes(used.iter_mut().map(|used| &mut used.top), 0);
                }
                shape.set_mark(&mark, replaces);
                while self.entries.front().is_some_and(|entry| entry.index <= mark.index) {
                    self.entries.pop_front();
                }
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<(LogOutline, VecDeque<Entry>), String> {
        let shape = self.shape.unwrap_or_default();
        let settled = shape.mark.as_ref().map_or(0, |mark| mark.index);
        if settled < shape.base() {
            return Err(format!(
                "entries {} to {} are missing, and no snapshot replaces them",
                settled + 1,
                shape.base()
            ));
        }
        let commit = shape.hard_state.as_ref().map_or(0, |state| state.commit);
        if commit > shape.last() {
            return Err(format!(
                "entries through {commit} were committed, and the log ends with {}",
                shape.last()
            ));
        }
        Ok((shape, self.entries))
    }
}

/// The length of `data` without the zeros at its end. Most of a new segment is zeros, so whole pages are compared first.
fn len_without_zeros(mut data: &[u8]) -> usize {
    while let Some(rest) = data.strip_suffix(&ZERO_PAGE) {
        data = rest;
    }
    data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Accounts for truncating the log at index `from`. `tops` holds each segment's highest entry index. Each is capped at `from - 1`, so that
/// truncated entries do not prevent a segment's removal.
pub(super) fn clamp_last_indexes<'a>(tops: impl Iterator<Item = &'a mut u64>, from: u64) {
    for top in tops {
        *top = (*top).min(from.saturating_sub(1));
    }
}
