//! The log on the disk, in segments. Each batch is one write and one flush.
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use raft::prelude::Entry;

use super::folder::{LockedFolder, LogFolder, SegmentFile, fill_with_zeros, write_all};
use super::header::{HEADER_BYTES, MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES};
use super::prepare::{PreparedSegment, SegmentFactory, SegmentPreparer, segment_name};
use super::record::{self, EncodedBatch, FLAG_LAST, FLAG_REPLACES, RecordKind};
use super::recover::{self, ScannedLog, UsedSegment};
use super::shape::LogOutline;
use super::{Batch, LogMark, LogOptions, LogStats, LogStore, Recovered, Synced};
use crate::error::{ClusterError, is_disk_full};

/// Size of a page. Segments are a multiple of it.
const PAGE: usize = 4096;
static ZEROS: [u8; PAGE] = [0; PAGE];

/// The on-disk Raft log, stored as a sequence of segment files in one folder.
///
/// One thread owns it. Every write blocks until it is on the disk. After a failed write or flush, all calls return
/// [`ClusterError::Poisoned`], because it is not known what is on the disk.
#[derive(Debug)]
pub struct SegmentLog {
    // Fields drop in order. `preparer` comes first, so that its thread stops before `folder` releases the directory lock.
    preparer: SegmentPreparer,
    folder: Arc<dyn LogFolder>,
    options: LogOptions,
    outline: LogOutline,
    /// Full segments, oldest first.
    full_segments: VecDeque<UsedSegment>,
    /// The segment that is being written, or `None` if none could be created.
    active_segment: Option<ActiveSegment>,
    /// The checksum of the last record written.
    last_checksum: u32,
    batch_number: u64,
    encoded_batch: EncodedBatch,
    stats: LogStats,
    first_error: Option<String>,
}

#[derive(Debug)]
struct ActiveSegment {
    segment: UsedSegment,
    file: Box<dyn SegmentFile>,
    /// The offset of the next record.
    write_offset: u64,
}

impl ActiveSegment {
    fn new(prepared: PreparedSegment) -> Self {
        let segment = UsedSegment { header: prepared.header, last_index: 0 };
        Self { segment, file: prepared.file, write_offset: HEADER_BYTES as u64 }
    }

    fn is_empty(&self) -> bool {
        self.write_offset == HEADER_BYTES as u64
    }
}

impl SegmentLog {
    /// Opens the log in the folder `path`, or makes one. The folder stays locked until the log is dropped.
    pub fn open(path: &Path, options: LogOptions) -> Result<(Self, Recovered), ClusterError> {
        Self::open_on(Arc::new(LockedFolder::lock(path)?), options)
    }

    pub(super) fn open_on(
        folder: Arc<dyn LogFolder>,
        options: LogOptions,
    ) -> Result<(Self, Recovered), ClusterError> {
        let len = options.segment_bytes;
        if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&len) {
            let message = format!(
                "a segment of the log is {MIN_SEGMENT_BYTES} to {MAX_SEGMENT_BYTES} bytes long, not {len}"
            );
            return Err(ClusterError::Config { what: message });
        }
        let len = len.next_multiple_of(MIN_SEGMENT_BYTES);
        let scan = recover::recover(&*folder, &options)?;
        if scan.is_none() && options.must_exist {
            let reason = format!(
                "{} is empty, and this node had one; remove the node from the cluster and let it join again",
                folder.path("").display(),
            );
            return Err(ClusterError::Invalid { what: "the log", reason });
        }
        let next_generation = scan.as_ref().map_or(1, |scan| scan.next_generation);
        let factory =
            SegmentFactory::new(Arc::clone(&folder), options.storage, len, next_generation)?;
        let mut scan = scan.unwrap_or_else(ScannedLog::empty);
        let active = Self::reopen(&*folder, &factory, &mut scan)?;
        let mut log = Self {
            preparer: SegmentPreparer::start(factory)?,
            folder,
            options: LogOptions { segment_bytes: len, ..options },
            outline: scan.outline,
            full_segments: scan.used_segments.into(),
            active_segment: Some(active),
            last_checksum: scan.last_checksum,
            batch_number: scan.batch_number,
            encoded_batch: EncodedBatch::default(),
            stats: LogStats::default(),
            first_error: None,
        };
        log.preparer.request_segment();
        Ok((log, scan.recovered))
    }

    /// Opens the segment to append to after recovery. Erases any partially written batch, and removes the unused segments that follow.
    fn reopen(
        folder: &dyn LogFolder,
        factory: &SegmentFactory,
        scan: &mut ScannedLog,
    ) -> Result<ActiveSegment, ClusterError> {
        let mut unused_segments = std::mem::take(&mut scan.unused_segments).into_iter();
        let segment = match scan.used_segments.pop() {
            Some(segment) => segment,
            None => match unused_segments.next() {
                Some(header) => UsedSegment { header, last_index: 0 },
                None => return Ok(ActiveSegment::new(factory.make_default_size()?)),
            },
        };
        for header in unused_segments {
            factory.retire(&header)?;
        }
        let name = segment_name(segment.header.generation);
        let file = folder.open(&name).map_err(ClusterError::file("open", folder.path(&name)))?;
        if scan.has_torn_tail {
            let result = fill_with_zeros(&*file, scan.write_offset, segment.header.len);
            result.map_err(ClusterError::file("clear the end of", folder.path(&name)))?;
        }
        file.forget();
        Ok(ActiveSegment { segment, file, write_offset: scan.write_offset })
    }

    /// Waits until the next segment is ready.
    #[cfg(test)]
    pub(super) fn settle(&self) {
        self.preparer.settle();
    }

    fn check_usable(&self) -> Result<(), ClusterError> {
        match &self.first_error {
            Some(first_error) => Err(ClusterError::Poisoned { first: first_error.clone() }),
            None => Ok(()),
        }
    }

    /// Records an I/O failure on the file `name`, so that all later writes are refused. Returns the error to report.
    fn poison(&mut self, operation: &str, name: &str, error: &io::Error) -> ClusterError {
        let message = format!("cannot {operation} {}: {error}", self.folder.path(name).display());
        self.poison_with(message)
    }

    fn poison_with(&mut self, message: String) -> ClusterError {
        self.stats.poisoned = true;
        ClusterError::Poisoned { first: self.first_error.insert(message).clone() }
    }

    /// Returns the size of the records that begin a new segment. They repeat the last index, hard state and compaction point, so that
    /// deleting older segments does not lose these values.
    fn preamble_len(&self) -> usize {
        let hard_state_len = self
            .outline
            .hard_state
            .as_ref()
            .map_or(0, |_| record::padded_record_len(record::HARD_STATE_LEN));
        let mark = self
            .outline
            .mark
            .as_ref()
            .map_or(0, |mark| record::padded_record_len(record::mark_payload(mark).len()));
        record::padded_record_len(0) + hard_state_len + mark
    }

    /// Length of a batch's records.
    fn batch_len(&self, batch: &Batch<'_>) -> usize {
        let mut len = 0;
        let mut last_index = self.outline.last_index();
        if let Some(mark) = batch.snapshot {
            len += record::padded_record_len(record::mark_payload(mark).len());
            if self.outline.is_replaced_by(mark) {
                last_index = mark.index;
            }
        }
        for entry in batch.entries {
            if entry.index <= last_index {
                len += record::padded_record_len(0);
            }
            last_index = entry.index;
            len += record::padded_record_len(record::entry_len(entry));
        }
        len + batch.hard_state.map_or(0, |_| record::padded_record_len(record::HARD_STATE_LEN))
    }

    /// Switches to a new segment if the current one has no room for `len` bytes. A batch never spans segments, so it needs only one flush.
    fn rotate_if_full(&mut self, len: usize) -> Result<(), ClusterError> {
        let preamble_len = self.preamble_len();
        let min_segment_len = (HEADER_BYTES + preamble_len + len) as u64;
        let is_empty = self.active_segment.as_ref().is_some_and(ActiveSegment::is_empty);
        let needed_bytes = if is_empty { preamble_len + len } else { len } as u64;
        if self
            .active_segment
            .as_ref()
            .is_some_and(|active| active.segment.header.len - active.write_offset >= needed_bytes)
        {
            return Ok(());
        }
        if min_segment_len > MAX_SEGMENT_BYTES {
            let reason =
                format!("its {len} bytes do not fit into a segment of {MAX_SEGMENT_BYTES}");
            return Err(ClusterError::Invalid { what: "a batch for the log", reason });
        }
        // An empty segment must not be left in the middle of the log. If the current segment is empty but too small,
        // `make_oversized_segment` replaces it.
        let new_segment = if is_empty || min_segment_len > self.options.segment_bytes {
            self.make_oversized_segment(min_segment_len)?
        } else {
            self.take_prepared_segment()?
        };
        if let Some(active) = self.active_segment.take() {
            self.full_segments.push_back(active.segment);
        }
        self.stats.rolled += 1;
        self.stats.recycled += u64::from(new_segment.header.is_recycled);
        self.active_segment = Some(ActiveSegment::new(new_segment));
        self.preparer.request_segment();
        Ok(())
    }

    fn take_prepared_segment(&mut self) -> Result<PreparedSegment, ClusterError> {
        let (mut result, mut had_to_wait) = self.preparer.take();
        if result.is_err() && !had_to_wait {
            // The error is from an earlier background attempt and may be stale. Retry, because the disk may have free space now.
            (result, had_to_wait) = self.preparer.take();
        }
        self.stats.waited += u64::from(had_to_wait);
        result
    }

    /// Creates a segment of at least `len` bytes for a batch that is too large for the existing segments. First removes the segment that
    /// was prepared in advance, and the current segment if it is empty.
    fn make_oversized_segment(&mut self, len: u64) -> Result<PreparedSegment, ClusterError> {
        let prepared_segment = self.take_prepared_segment()?;
        let empty_segment = self.active_segment.take_if(|active| active.is_empty());
        let headers =
            [Some(prepared_segment.header), empty_segment.map(|active| active.segment.header)];
        for header in headers.into_iter().flatten() {
            if let Err(error) = self.preparer.factory().remove_newest(&header) {
                // Refuse further writes, because they would leave this empty segment in the middle of the log.
                return Err(self.poison_with(error.to_string()));
            }
        }
        let len = len.max(self.options.segment_bytes);
        self.preparer.factory().make(len.next_multiple_of(MIN_SEGMENT_BYTES))
    }

    /// Encodes the batch's records.
    fn encode_batch(&mut self, batch: &Batch<'_>) {
        let Self { encoded_batch, active_segment, outline, .. } = self;
        let Some(active_segment) = active_segment else { return };
        encoded_batch.begin(
            active_segment.segment.header.salt,
            active_segment.write_offset,
            self.batch_number.saturating_add(1),
            self.last_checksum,
        );
        if active_segment.is_empty() {
            encoded_batch.push_metadata(
                RecordKind::Start,
                0,
                outline.last_term(),
                outline.last_index(),
                &[],
            );
            if let Some(state) = &outline.hard_state {
                encoded_batch.push_hard_state(0, state);
            }
            if let Some(mark) = &outline.mark {
                encoded_batch.push_metadata(
                    RecordKind::Mark,
                    0,
                    mark.term,
                    mark.index,
                    &record::mark_payload(mark),
                );
            }
        }
        let last_flag = |is_last: bool| if is_last { FLAG_LAST } else { 0 };
        let mut last_index = outline.last_index();
        if let Some(mark) = batch.snapshot {
            let mut flags = last_flag(batch.entries.is_empty() && batch.hard_state.is_none());
            if outline.is_replaced_by(mark) {
                flags |= FLAG_REPLACES;
                last_index = mark.index;
            }
            encoded_batch.push_metadata(
                RecordKind::Mark,
                flags,
                mark.term,
                mark.index,
                &record::mark_payload(mark),
            );
        }
        for (position, entry) in batch.entries.iter().enumerate() {
            if entry.index <= last_index {
                encoded_batch.push_metadata(RecordKind::Truncate, 0, entry.term, entry.index, &[]);
            }
            last_index = entry.index;
            let is_last = position + 1 == batch.entries.len() && batch.hard_state.is_none();
            encoded_batch.push_entry(last_flag(is_last), entry);
        }
        if let Some(state) = batch.hard_state {
            encoded_batch.push_hard_state(FLAG_LAST, state);
        }
    }

    /// Writes the encoded batch and the data of `entries` to the current segment without copying, then flushes the file.
    fn write(&mut self, entries: &[Entry]) -> Result<(), ClusterError> {
        let Some(active) = &self.active_segment else {
            return Err(self.poison_with("there is no segment to write to".to_owned()));
        };
        let name = segment_name(active.segment.header.generation);
        let mut parts = interleave_slices(&self.encoded_batch, entries);
        let end = active.write_offset + self.encoded_batch.len() as u64;
        // Pad the write to a whole page, so that the system need not read the page first.
        let padding_len = usize::try_from(end.next_multiple_of(PAGE as u64) - end).unwrap_or(0);
        parts.push(IoSlice::new(&ZEROS[..padding_len]));
        let result = write_all(&*active.file, &mut parts, active.write_offset);
        match result {
            Ok(calls) => self.stats.writes += calls,
            // Do not poison the log: nothing was written, so the write can be retried once the disk has free space.
            Err((0, error)) if is_disk_full(&error) => {
                return Err(ClusterError::file("write to", self.folder.path(&name))(error));
            }
            Err((_, error)) => return Err(self.poison("write to", &name, &error)),
        }
        self.stats.syncs += 1;
        if let Err(error) = active.file.sync_data() {
            return Err(self.poison("flush", &name, &error));
        }
        Ok(())
    }

    /// Updates the in-memory log metadata after `batch` was written. Returns whether the batch replaced the whole log.
    fn apply_batch(&mut self, batch: &Batch<'_>) -> bool {
        self.stats.batches += 1;
        self.stats.entries += batch.entries.len() as u64;
        self.stats.payload_bytes += self.encoded_batch.entry_bytes as u64;
        self.stats.file_bytes += self.encoded_batch.len() as u64;
        self.last_checksum = self.encoded_batch.last_checksum();
        self.batch_number += 1;
        let replaces_log = batch.snapshot.is_some_and(|mark| self.outline.is_replaced_by(mark));
        let first_index = batch.entries.iter().map(|entry| entry.index).min();
        let truncate_from = if replaces_log { Some(0) } else { first_index };
        self.outline.apply_batch(batch);
        let last_index = self.outline.last_index();
        if let Some(active) = &mut self.active_segment {
            active.write_offset += self.encoded_batch.len() as u64;
            if let Some(from) = truncate_from {
                let last_indexes =
                    self.full_segments.iter_mut().map(|segment| &mut segment.last_index);
                recover::clamp_last_indexes(
                    last_indexes.chain([&mut active.segment.last_index]),
                    from,
                );
            }
            if !batch.entries.is_empty() {
                active.segment.last_index = last_index;
            }
        }
        replaces_log
    }

    /// Queues the oldest segments for removal if they hold no entry after `index`. Always keeps the newest segment that has records.
    fn retire_segments_through(&mut self, index: u64) {
        // Keep the newest non-empty segment, because it holds the hard state and the compaction point. If the active segment is empty, that
        // is the last segment in `full_segments`.
        let min_segments =
            usize::from(self.active_segment.as_ref().is_none_or(ActiveSegment::is_empty));
        while self.full_segments.len() > min_segments
            && self.full_segments.front().is_some_and(|segment| {
                segment.last_index <= index && self.preparer.retire(segment.header)
            })
        {
            self.full_segments.pop_front();
        }
    }
}

impl LogStore for SegmentLog {
    fn append(&mut self, batch: Batch<'_>) -> Result<Synced, ClusterError> {
        self.check_usable()?;
        self.outline.check(&batch)?;
        if !batch.is_empty() {
            self.rotate_if_full(self.batch_len(&batch))?;
            self.encode_batch(&batch);
            self.write(batch.entries)?;
            if self.apply_batch(&batch) {
                self.retire_segments_through(self.outline.base());
            }
        }
        Ok(Synced::through(self.outline.last_index()))
    }

    fn compact(&mut self, mark: &LogMark) -> Result<(), ClusterError> {
        self.check_usable()?;
        let compacted_index = self.outline.mark.as_ref().map_or(0, |mark| mark.index);
        if mark.index > compacted_index {
            if self.outline.is_replaced_by(mark) {
                let reason = format!(
                    "entry {} of term {} is not in it, so the entries before it must stay",
                    mark.index, mark.term
                );
                return Err(ClusterError::Invalid { what: "a mark to cut the log at", reason });
            }
            let _synced = self.append(Batch { snapshot: Some(mark), ..Batch::default() })?;
        }
        self.retire_segments_through(mark.index);
        Ok(())
    }

    fn stats(&self) -> LogStats {
        let active = self.active_segment.as_ref().is_some_and(|active| !active.is_empty());
        LogStats { segments: self.full_segments.len() as u64 + u64::from(active), ..self.stats }
    }
}

/// Interleaves the record headers with the entries' data for a vectored write.
fn interleave_slices<'a>(
    encoded_batch: &'a EncodedBatch,
    entries: &'a [Entry],
) -> Vec<IoSlice<'a>> {
    let mut parts = Vec::with_capacity(3 * encoded_batch.data_offsets.len() + 1);
    let non_empty_entries =
        entries.iter().filter(|entry| !entry.data.is_empty() || !entry.context.is_empty());
    let mut start = 0;
    for (entry, data_offset) in non_empty_entries.zip(&encoded_batch.data_offsets) {
        parts.push(IoSlice::new(&encoded_batch.headers[start..*data_offset]));
        start = *data_offset;
        let bytes = [&entry.data, &entry.context];
        parts.extend(
            bytes.into_iter().filter(|bytes| !bytes.is_empty()).map(|bytes| IoSlice::new(bytes)),
        );
    }
    parts.push(IoSlice::new(&encoded_batch.headers[start..]));
    parts
}
