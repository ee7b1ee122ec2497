//! Reads the log after a stop or crash.
//!
//! Recovery accepts records as long as each one continues the checksum chain. Batches are flushed in order, so a break in the chain has two
//! possible causes. If an intact record of a later batch follows the break, flushed data is corrupt and recovery fails. If not, the node
//! stopped while writing the batch, and that whole batch is discarded.
use std::collections::VecDeque;

use raft::prelude::Entry;

use super::folder::LogFolder;
use super::header::{HEADER_BYTES, SegmentHeader};
use super::prepare::{generation_of, segment_name};
use super::record::{self, ALIGN, RecordContent, RecordKind, RecordView};
use super::shape::LogOutline;
use super::{LogOptions, Recovered};
use crate::error::ClusterError;

/// A page of zeros, used to recognise unwritten parts of a segment.
const ZERO_PAGE: [u8; 4096] = [0; 4096];

/// A log segment that contains at least one record.
#[derive(Debug)]
pub(super) struct UsedSegment {
    pub(super) header: SegmentHeader,
    /// The index of the highest valid entry in the segment.
    pub(super) last_index: u64,
}

/// The result of reading the log.
#[derive(Debug)]
pub(super) struct ScannedLog {
    pub(super) recovered: Recovered,
    pub(super) outline: LogOutline,
    /// The segments that contain records, oldest first. Writing resumes in the last segment, at `write_offset`.
    pub(super) used_segments: Vec<UsedSegment>,
    pub(super) write_offset: u64,
    /// Whether an incomplete batch left bytes after `write_offset`, which must be zeroed.
    pub(super) has_torn_tail: bool,
    /// Segments after the last one with records.
    pub(super) unused_segments: Vec<SegmentHeader>,
    pub(super) last_checksum: u32,
    pub(super) batch_number: u64,
    /// The sequence number for the next new segment.
    pub(super) next_generation: u64,
}

impl ScannedLog {
    /// Returns the scan result of a log that has no segments yet.
    pub(super) fn empty() -> Self {
        Self {
            recovered: Recovered::default(),
            outline: LogOutline::default(),
            used_segments: Vec::new(),
            write_offset: HEADER_BYTES as u64,
            has_torn_tail: false,
            unused_segments: Vec::new(),
            last_checksum: 0,
            batch_number: 0,
            next_generation: 1,
        }
    }
}

/// Lists the sequence numbers of all segment files, in ascending order.
pub(super) fn generations(folder: &dyn LogFolder) -> Result<Vec<u64>, ClusterError> {
    let names = folder.list().map_err(ClusterError::file("list", folder.path("")))?;
    let mut generations: Vec<u64> = names.iter().filter_map(|name| generation_of(name)).collect();
    generations.sort_unstable();
    Ok(generations)
}

/// Reads the log. Returns `None` if there is none.
pub(super) fn recover(
    folder: &dyn LogFolder,
    options: &LogOptions,
) -> Result<Option<ScannedLog>, ClusterError> {
    let generations = generations(folder)?;
    let Some(newest_generation) = generations.last() else { return Ok(None) };
    let next_generation = newest_generation
        .checked_add(1)
        .ok_or_else(|| corrupt(folder, *newest_generation, 0, "no generation follows"))?;
    let mut walk = LogScanner::new(folder);
    let mut unused_segments = Vec::new();
    for generation in generations {
        let name = segment_name(generation);
        let path = folder.path(&name);
        let data = folder.read(&name).map_err(ClusterError::file("read", &path))?;
        let header = SegmentHeader::read(&data, &path, generation, options.storage)?;
        if walk.has_ended {
            walk.scan_torn_tail(&data, HEADER_BYTES, &header)?;
            unused_segments.push(header);
        } else if !walk.scan_segment(&data, header)? {
            unused_segments.push(header);
        }
    }
    walk.into_scanned_log(unused_segments, next_generation).map(Some)
}

fn corrupt(folder: &dyn LogFolder, generation: u64, offset: usize, reason: &str) -> ClusterError {
    let path = folder.path(&segment_name(generation));
    ClusterError::Corrupt { path, offset: offset as u64, reason: reason.to_owned() }
}

struct LogScanner<'a> {
    folder: &'a dyn LogFolder,
    replay: Replay,
    used_segments: Vec<UsedSegment>,
    /// The offset after the last complete batch in the last of the `used_segments`.
    write_offset: usize,
    last_checksum: u32,
    batch_number: u64,
    /// Whether the end of the log was found, so that later segments can add no batch.
    has_ended: bool,
    break_position: (u64, usize),
    torn_bytes: u64,
    has_torn_tail: bool,
}

impl<'a> LogScanner<'a> {
    fn new(folder: &'a dyn LogFolder) -> Self {
        Self {
            folder,
            replay: Replay::default(),
            used_segments: Vec::new(),
            write_offset: HEADER_BYTES,
            last_checksum: 0,
            batch_number: 0,
            has_ended: false,
            break_position: (0, 0),
            torn_bytes: 0,
            has_torn_tail: false,
        }
    }

    /// Replays the complete batches of a segment, and checks the rest of it for a torn write. Returns `false` if the segment has no
    /// complete batch.
    fn scan_segment(&mut self, data: &[u8], header: SegmentHeader) -> Result<bool, ClusterError> {
        let mut last_checksum = self.last_checksum;
        let mut batch_records: Vec<RecordContent> = Vec::new();
        let mut offset = HEADER_BYTES;
        let mut batch_end = HEADER_BYTES;
        while let Some(view) = record::read(data, offset, header.salt) {
            if offset == HEADER_BYTES
                && self.used_segments.is_empty()
                && view.header.kind == RecordKind::Start
            {
                // The oldest segment has no predecessor to check against, so take the previous checksum and batch number from its first
                // record.
                last_checksum = view.header.prev_checksum;
                self.batch_number = view.header.batch_number.saturating_sub(1);
            }
            if !self.is_next_record(&view, last_checksum, offset) {
                break;
            }
            let Some(content) = view.parse_content() else {
                return Err(corrupt(
                    self.folder,
                    header.generation,
                    offset,
                    "a record of no known meaning",
                ));
            };
            batch_records.push(content);
            offset = view.end;
            last_checksum = view.checksum;
            if view.is_last() {
                if batch_end == HEADER_BYTES {
                    self.used_segments.push(UsedSegment { header, last_index: 0 });
                }
                for content in batch_records.drain(..) {
                    let result = self.replay.apply(content, &mut self.used_segments);
                    result.map_err(|reason| {
                        corrupt(self.folder, header.generation, batch_end, &reason)
                    })?;
                }
                batch_end = offset;
                self.write_offset = offset;
                self.last_checksum = last_checksum;
                self.batch_number = view.header.batch_number;
            }
        }
        let has_batch = batch_end > HEADER_BYTES;
        // Writing resumes in the last segment with a complete batch, or in the first segment if the log has no such batch.
        let may_resume_here = has_batch || self.used_segments.is_empty();
        if may_resume_here {
            self.break_position = (header.generation, offset);
        }
        // Unused space does not mark the end of the log, because the writer moves to the next segment when a batch does not fit. The log is
        // known to end here only if the segment has a torn batch or no complete batch.
        let torn_record_bytes =
            (offset - batch_end) as u64 + self.scan_torn_tail(data, offset, &header)?;
        self.has_ended = torn_record_bytes > 0 || !has_batch;
        let mut torn_bytes = torn_record_bytes;
        if !header.is_recycled && torn_record_bytes == (offset - batch_end) as u64 {
            // Count any remaining non-zero bytes as part of the torn write. Recycled segments are excluded, because their unused space
            // still holds old records.
            torn_bytes += len_without_zeros(data).saturating_sub(offset) as u64;
        }
        if may_resume_here {
            self.torn_bytes = torn_bytes;
            self.has_torn_tail = torn_bytes > 0;
        } else {
            self.torn_bytes += torn_bytes;
        }
        Ok(batch_end > HEADER_BYTES)
    }

    fn is_next_record(&self, view: &RecordView<'_>, last_checksum: u32, offset: usize) -> bool {
        let header = view.header;
        header.prev_checksum == last_checksum
            && Some(header.batch_number) == self.batch_number.checked_add(1)
            && (header.kind == RecordKind::Start) == (offset == HEADER_BYTES)
    }

    /// Scans `data` from offset `start` for records left by an interrupted batch. Returns the distance in bytes from `start` to the end of
    /// the last such record. Fails on a record of any other batch, which means that flushed data is corrupt.
    fn scan_torn_tail(
        &mut self,
        data: &[u8],
        start: usize,
        header: &SegmentHeader,
    ) -> Result<u64, ClusterError> {
        let interrupted_batch = self.batch_number.checked_add(1);
        let mut offset = start;
        let mut torn_len = 0;
        while offset < data.len() {
            // Skip all-zero pages, which make up most of a segment. No record can start in them, because a record's kind is never 0.
            if data[offset..].first_chunk() == Some(&ZERO_PAGE) {
                offset += ZERO_PAGE.len();
                continue;
            }
            let Some(view) = record::read(data, offset, header.salt) else {
                offset += ALIGN;
                continue;
            };
            if Some(view.header.batch_number) != interrupted_batch {
                let (generation, break_offset) = self.break_position;
                let later_path = self.folder.path(&segment_name(header.generation));
                let reason = format!(
                    "a flushed record is damaged, because a later one is intact (at byte {offset} of {})",
                    later_path.display(),
                );
                return Err(corrupt(self.folder, generation, break_offset, &reason));
            }
            offset = view.end;
            torn_len = offset - start;
        }
        Ok(torn_len as u64)
    }

    fn into_scanned_log(
        self,
        unused_segments: Vec<SegmentHeader>,
        next_generation: u64,
    ) -> Result<ScannedLog, ClusterError> {
        let oldest_header =
            self.used_segments.first().map(|segment| &segment.header).or(unused_segments.first());
        let first_generation = oldest_header.map_or(0, |header| header.generation);
        // If segment 1 is gone, the log must have held flushed records. Finding none therefore means that the log is corrupt.
        if self.used_segments.is_empty() && first_generation > 1 {
            return Err(corrupt(
                self.folder,
                first_generation,
                HEADER_BYTES,
                "the first record of the log is gone",
            ));
        }
        let (outline, entries) = self
            .replay
            .finish()
            .map_err(|reason| corrupt(self.folder, first_generation, HEADER_BYTES, &reason))?;
        let recovered = Recovered {
            hard_state: outline.hard_state.clone().unwrap_or_default(),
            snapshot: outline.mark.clone(),
            entries: entries.into(),
            torn_bytes: self.torn_bytes,
        };
        Ok(ScannedLog {
            recovered,
            outline,
            used_segments: self.used_segments,
            write_offset: self.write_offset as u64,
            has_torn_tail: self.has_torn_tail,
            unused_segments,
            last_checksum: self.last_checksum,
            batch_number: self.batch_number,
            next_generation,
        })
    }
}

/// Rebuilds the log's state during recovery by replaying its records in order.
#[derive(Default)]
struct Replay {
    outline: Option<LogOutline>,
    entries: VecDeque<Entry>,
}

impl Replay {
    fn apply(&mut self, content: RecordContent, used: &mut [UsedSegment]) -> Result<(), String> {
        let Some(outline) = &mut self.outline else {
            let RecordContent::Start { term, index } = content else {
                return Err("the log has no beginning".to_owned());
            };
            self.outline = Some(LogOutline::with_base(index, term));
            return Ok(());
        };
        match content {
            RecordContent::Start { index, .. } if index != outline.last_index() => {
                return Err(format!(
                    "a segment begins behind entry {index}, and the log ends with {}",
                    outline.last_index()
                ));
            }
            RecordContent::Start { .. } => {}
            RecordContent::HardState(state) => outline.hard_state = Some(state),
            RecordContent::Entry(entry) => {
                if Some(entry.index) != outline.last_index().checked_add(1) {
                    return Err(format!(
                        "entry {} follows on entry {}",
                        entry.index,
                        outline.last_index()
                    ));
                }
                if let Some(used) = used.last_mut() {
                    used.last_index = entry.index;
                }
                outline.push(entry.term);
                self.entries.push_back(entry);
            }
            RecordContent::Truncate { from } => {
                let compacted_index = outline.mark.as_ref().map_or(0, |mark| mark.index);
                if from <= compacted_index || from > outline.last_index() {
                    return Err(format!(
                        "entries from {from} on are void, and {compacted_index} is settled"
                    ));
                }
                let removed_count = outline.last_index() - from + 1;
                let remaining = self
                    .entries
                    .len()
                    .saturating_sub(usize::try_from(removed_count).unwrap_or(usize::MAX));
                self.entries.truncate(remaining);
                outline.truncate(from);
                clamp_last_indexes(used.iter_mut().map(|used| &mut used.last_index), from);
            }
            RecordContent::Mark { mark, replaces } => {
                if !replaces && mark.index > outline.last_index() {
                    return Err(format!(
                        "the mark at {} is beyond entry {}",
                        mark.index,
                        outline.last_index()
                    ));
                }
                if replaces {
                    self.entries.clear();
                    clamp_last_indexes(used.iter_mut().map(|used| &mut used.last_index), 0);
                }
                outline.set_mark(&mark, replaces);
                while self.entries.front().is_some_and(|entry| entry.index <= mark.index) {
                    self.entries.pop_front();
                }
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<(LogOutline, VecDeque<Entry>), String> {
        let outline = self.outline.unwrap_or_default();
        let compacted_index = outline.mark.as_ref().map_or(0, |mark| mark.index);
        if compacted_index < outline.base() {
            return Err(format!(
                "entries {} to {} are missing, and no snapshot replaces them",
                compacted_index + 1,
                outline.base()
            ));
        }
        let commit = outline.hard_state.as_ref().map_or(0, |state| state.commit);
        if commit > outline.last_index() {
            return Err(format!(
                "entries through {commit} were committed, and the log ends with {}",
                outline.last_index()
            ));
        }
        Ok((outline, self.entries))
    }
}

/// The length of `data` without the zeros at its end. Most of a new segment is zeros, so whole pages are compared first.
fn len_without_zeros(mut data: &[u8]) -> usize {
    while let Some(rest) = data.strip_suffix(&ZERO_PAGE) {
        data = rest;
    }
    data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Accounts for truncating the log at index `from`. `last_indexes` holds each segment's highest entry index. Each is capped at `from - 1`,
/// so that truncated entries do not prevent a segment's removal.
pub(super) fn clamp_last_indexes<'a>(last_indexes: impl Iterator<Item = &'a mut u64>, from: u64) {
    for last_index in last_indexes {
        *last_index = (*last_index).min(from.saturating_sub(1));
    }
}
