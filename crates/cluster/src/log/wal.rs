//! The log on the disk, in segments. Each batch is one write and one flush.
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use raft::prelude::Entry;

use super::header::{HEADER_BYTES, MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES};
use super::prepare::{PreparedSegment, SegmentFactory, SegmentPreparer, segment_name};
use super::record::{self, EncodedBatch, FLAG_LAST, FLAG_REPLACES, RecordKind};
use super::recover::{self, ScannedLog, UsedSegment};
use super::shape::LogOutline;
use super::volume::{LockedFolder, SegmentFile, Volume, fill_with_zeros, write_all};
use super::{Batch, LogMark, LogOptions, LogStats, LogStore, Recovered, Synced};
use crate::error::{ClusterError, is_disk_full};

/// Size of a page. Segments are a multiple of it.
const PAGE: usize = 4096;
static ZEROS: [u8; PAGE] = [0; PAGE];

/// A Raft log in a folder of its own.
///
/// One thread owns it. Every write blocks until it is on the disk. After a failed write or flush, all calls return
/// [`ClusterError::Poisoned`], because it is not known what is on the disk.
#[derive(Debug)]
pub struct SegmentLog {
    // Fields drop in order. `preparer` comes first, so that its thread stops before `volume` releases the directory lock.
    preparer: SegmentPreparer,
    volume: Arc<dyn Volume>,
    options: LogOptions,
    shape: LogOutline,
    /// Full segments, oldest first.
    older: VecDeque<UsedSegment>,
    /// The segment that is being written, or `None` if none could be created.
    active: Option<Active>,
    /// The checksum of the last record written.
    chain: u32,
    batch: u64,
    frame: EncodedBatch,
    stats: LogStats,
    poisoned: Option<String>,
}

#[derive(Debug)]
struct Active {
    used: UsedSegment,
    file: Box<dyn SegmentFile>,
    /// The offset of the next record.
    at: u64,
}

impl Active {
    fn new(prepared: PreparedSegment) -> Self {
        let used = UsedSegment { header: prepared.header, top: 0 };
        Self { used, file: prepared.file, at: HEADER_BYTES as u64 }
    }

    fn is_empty(&self) -> bool {
        self.at == HEADER_BYTES as u64
    }
}

impl SegmentLog {
    /// Opens the log in the folder `path`, or makes one. The folder stays locked until the log is dropped.
    pub fn open(path: &Path, options: LogOptions) -> Result<(Self, Recovered), ClusterError> {
        Self::open_on(Arc::new(LockedFolder::lock(path)?), options)
    }

    pub(super) fn open_on(
        volume: Arc<dyn Volume>,
        options: LogOptions,
    ) -> Result<(Self, Recovered), ClusterError> {
        let len = options.segment_bytes;
        if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&len) {
            let what = format!(
                "a segment of the log is {MIN_SEGMENT_BYTES} to {MAX_SEGMENT_BYTES} bytes long, not {len}"
            );
            return Err(ClusterError::Config { what });
        }
        let len = len.next_multiple_of(MIN_SEGMENT_BYTES);
        let found = recover::recover(&*volume, &options)?;
        if found.is_none() && options.must_exist {
            let reason = format!(
                "{} is empty, and this node had one; remove the node from the cluster and let it join again",
                volume.path("").display(),
            );
            return Err(ClusterError::Invalid { what: "the log", reason });
        }
        let next = found.as_ref().map_or(1, |found| found.next);
        let maker = SegmentFactory::new(Arc::clone(&volume), options.storage, len, next)?;
        let mut found = found.unwrap_or_else(ScannedLog::empty);
        let active = Self::reopen(&*volume, &maker, &mut found)?;
        let mut log = Self {
            preparer: SegmentPreparer::start(maker)?,
            volume,
            options: LogOptions { segment_bytes: len, ..options },
            shape: found.shape,
            older: found.used.into(),
            active: Some(active),
            chain: found.chain,
            batch: found.batch,
            frame: EncodedBatch::default(),
            stats: LogStats::default(),
            poisoned: None,
        };
        log.preparer.request_segment();
        Ok((log, found.recovered))
    }

    /// Opens the segment to append to after recovery. Erases any partially written batch, and removes the unused segments that follow.
    fn reopen(
        volume: &dyn Volume,
        maker: &SegmentFactory,
        found: &mut ScannedLog,
    ) -> Result<Active, ClusterError> {
        let mut unused = std::mem::take(&mut found.unused).into_iter();
        let used = match found.used.pop() {
            Some(used) => used,
            None => match unused.next() {
                Some(header) => UsedSegment { header, top: 0 },
                None => return Ok(Active::new(maker.make_default_size()?)),
            },
        };
        for header in unused {
            maker.retire(&header)?;
        }
        let name = segment_name(used.header.generation);
        let file = volume.open(&name).map_err(ClusterError::file("open", volume.path(&name)))?;
        if found.dirty {
            let wiped = fill_with_zeros(&*file, found.at, used.header.len);
            wiped.map_err(ClusterError::file("clear the end of", volume.path(&name)))?;
        }
        file.forget();
        Ok(Active { used, file, at: found.at })
    }

    /// Waits until the next segment is ready.
    #[cfg(test)]
    pub(super) fn settle(&self) {
        self.preparer.settle();
    }

    fn check_usable(&self) -> Result<(), ClusterError> {
        match &self.poisoned {
            Some(first) => Err(ClusterError::Poisoned { first: first.clone() }),
            None => Ok(()),
        }
    }

    /// Records an I/O failure on the file `name`, so that all later writes are refused. Returns the error to report.
    fn poison(&mut self, act: &str, name: &str, error: &io::Error) -> ClusterError {
        let first = format!("cannot {act} {}: {error}", self.volume.path(name).display());
        self.poison_with(first)
    }

    fn poison_with(&mut self, first: String) -> ClusterError {
        self.stats.poisoned = true;
        ClusterError::Poisoned { first: self.poisoned.insert(first).clone() }
    }

    /// Returns the size of the records that begin a new segment. They repeat the last index, hard state and compaction point, so that
    /// deleting older segments does not lose these values.
    fn preamble_len(&self) -> usize {
        let state = self
            .shape
            .hard_state
            .as_ref()
            .map_or(0, |_| record::padded_record_len(record::HARD_STATE_LEN));
        let mark = self
            .shape
            .mark
            .as_ref()
            .map_or(0, |mark| record::padded_record_len(record::mark_payload(mark).len()));
        record::padded_record_len(0) + state + mark
    }

    /// Length of a batch's records.
    fn batch_len(&self, batch: &Batch<'_>) -> usize {
        let mut len = 0;
        let mut last = self.shape.last();
        if let Some(mark) = batch.snapshot {
            len += record::padded_record_len(record::mark_payload(mark).len());
            if self.shape.is_replaced_by(mark) {
                last = mark.index;
            }
        }
        for entry in batch.entries {
            if entry.index <= last {
                len += record::padded_record_len(0);
            }
            last = entry.index;
            len += record::padded_record_len(record::entry_len(entry));
        }
        len + batch.hard_state.map_or(0, |_| record::padded_record_len(record::HARD_STATE_LEN))
    }

    /// Switches to a new segment if the current one has no room for `len` bytes. A batch never spans segments, so it needs only one flush.
    fn make_room(&mut self, len: usize) -> Result<(), ClusterError> {
        let opening = self.preamble_len();
        let full = (HEADER_BYTES + opening + len) as u64;
        let empty = self.active.as_ref().is_some_and(Active::is_empty);
        let need = if empty { opening + len } else { len } as u64;
        if self.active.as_ref().is_some_and(|active| active.used.header.len - active.at >= need) {
            return Ok(());
        }
        if full > MAX_SEGMENT_BYTES {
            let reason =
                format!("its {len} bytes do not fit into a segment of {MAX_SEGMENT_BYTES}");
            return Err(ClusterError::Invalid { what: "a batch for the log", reason });
        }
        // An empty segment must not be left in the middle of the log. If the current segment is empty but too small,
        // `make_oversized_segment` replaces it.
        let prepared = if empty || full > self.options.segment_bytes {
            self.make_oversized_segment(full)?
        } else {
            self.take_prepared_segment()?
        };
        if let Some(active) = self.active.take() {
            self.older.push_back(active.used);
        }
        self.stats.rolled += 1;
        self.stats.recycled += u64::from(prepared.header.recycled);
        self.active = Some(Active::new(prepared));
        self.preparer.request_segment();
        Ok(())
    }

    fn take_prepared_segment(&mut self) -> Result<PreparedSegment, ClusterError> {
        let (mut made, mut waited) = self.preparer.take();
        if made.is_err() && !waited {
            // The error is from an earlier background attempt and may be stale. Retry, because the disk may have free space now.
            (made, waited) = self.preparer.take();
        }
        self.stats.waited += u64::from(waited);
        made
    }

    /// Creates a segment of at least `len` bytes for a batch that is too large for the existing segments. First removes the segment that
    /// was prepared in advance, and the current segment if it is empty.
    fn make_oversized_segment(&mut self, len: u64) -> Result<PreparedSegment, ClusterError> {
        let ready = self.take_prepared_segment()?;
        let empty = self.active.take_if(|active| active.is_empty());
        let headers = [Some(ready.header), empty.map(|active| active.used.header)];
        for header in headers.into_iter().flatten() {
            if let Err(error) = self.preparer.maker().remove_newest(&header) {
                // Refuse further writes, because they would leave this empty segment in the middle of the log.
                return Err(self.poison_with(error.to_string()));
            }
        }
        let len = len.max(self.options.segment_bytes);
        self.preparer.maker().make(len.next_multiple_of(MIN_SEGMENT_BYTES))
    }

    /// Encodes the batch's records.
    fn encode_batch(&mut self, batch: &Batch<'_>) {
        let Self { frame, active, shape, .. } = self;
        let Some(active) = active else { return };
        frame.begin(active.used.header.salt, active.at, self.batch.saturating_add(1), self.chain);
        if active.is_empty() {
            frame.push_metadata(RecordKind::Start, 0, shape.last_term(), shape.last(), &[]);
            if let Some(state) = &shape.hard_state {
                frame.push_hard_state(0, state);
            }
            if let Some(mark) = &shape.mark {
                frame.push_metadata(
                    RecordKind::Mark,
                    0,
                    mark.term,
                    mark.index,
                    &record::mark_payload(mark),
                );
            }
        }
        let last_if = |last: bool| if last { FLAG_LAST } else { 0 };
        let mut last_index = shape.last();
        if let Some(mark) = batch.snapshot {
            let mut flags = last_if(batch.entries.is_empty() && batch.hard_state.is_none());
            if shape.is_replaced_by(mark) {
                flags |= FLAG_REPLACES;
                last_index = mark.index;
            }
            frame.push_metadata(
                RecordKind::Mark,
                flags,
                mark.term,
                mark.index,
                &record::mark_payload(mark),
            );
        }
        for (n, entry) in batch.entries.iter().enumerate() {
            if entry.index <= last_index {
                frame.push_metadata(RecordKind::Truncate, 0, entry.term, entry.index, &[]);
            }
            last_index = entry.index;
            let last = n + 1 == batch.entries.len() && batch.hard_state.is_none();
            frame.push_entry(last_if(last), entry);
        }
        if let Some(state) = batch.hard_state {
            frame.push_hard_state(FLAG_LAST, state);
        }
    }

    /// Writes the encoded batch and the data of `entries` to the current segment without copying, then flushes the file.
    fn write(&mut self, entries: &[Entry]) -> Result<(), ClusterError> {
        let Some(active) = &self.active else {
            return Err(self.poison_with("there is no segment to write to".to_owned()));
        };
        let name = segment_name(active.used.header.generation);
        let mut parts = interleave_slices(&self.frame, entries);
        let end = active.at + self.frame.len() as u64;
        // Pad the write to a whole page, so that the system need not read the page first.
        let rest = usize::try_from(end.next_multiple_of(PAGE as u64) - end).unwrap_or(0);
        parts.push(IoSlice::new(&ZEROS[..rest]));
        let written = write_all(&*active.file, &mut parts, active.at);
        match written {
            Ok(calls) => self.stats.writes += calls,
            // Do not poison the log: nothing was written, so the write can be retried once the disk has free space.
            Err((0, error)) if is_disk_full(&error) => {
                return Err(ClusterError::file("write to", self.volume.path(&name))(error));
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
        self.stats.payload_bytes += self.frame.threaded as u64;
        self.stats.file_bytes += self.frame.len() as u64;
        self.chain = self.frame.chain();
        self.batch += 1;
        let replaced = batch.snapshot.is_some_and(|mark| self.shape.is_replaced_by(mark));
        let first = batch.entries.iter().map(|entry| entry.index).min();
        let void_from = if replaced { Some(0) } else { first };
        self.shape.apply_batch(batch);
        let last = self.shape.last();
        if let Some(active) = &mut self.active {
            active.at += self.frame.len() as u64;
            if let Some(from) = void_from {
                let older = self.older.iter_mut().map(|used| &mut used.top);
                recover::clamp_last_indexes(older.chain([&mut active.used.top]), from);
            }
            if !batch.entries.is_empty() {
                active.used.top = last;
            }
        }
        replaced
    }

    /// Queues the oldest segments for removal if they hold no entry after `index`. Always keeps the newest segment that has records.
    fn retire_segments_through(&mut self, index: u64) {
        // Keep the newest non-empty segment, because it holds the hard state and the compaction point. If the active segment is empty, that
        // is the last segment in `older`.
        let keep = usize::from(self.active.as_ref().is_none_or(Active::is_empty));
        while self.older.len() > keep
            && self
                .older
                .front()
                .is_some_and(|used| used.top <= index && self.preparer.retire(used.header))
        {
            self.older.pop_front();
        }
    }
}

impl LogStore for SegmentLog {
    fn append(&mut self, batch: Batch<'_>) -> Result<Synced, ClusterError> {
        self.check_usable()?;
        self.shape.check(&batch)?;
        if !batch.is_empty() {
            self.make_room(self.batch_len(&batch))?;
            self.encode_batch(&batch);
            self.write(batch.entries)?;
            if self.apply_batch(&batch) {
                self.retire_segments_through(self.shape.base());
            }
        }
        Ok(Synced::through(self.shape.last()))
    }

    fn compact(&mut self, mark: &LogMark) -> Result<(), ClusterError> {
        self.check_usable()?;
        let settled = self.shape.mark.as_ref().map_or(0, |mark| mark.index);
        if mark.index > settled {
            if self.shape.is_replaced_by(mark) {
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
        let active = self.active.as_ref().is_some_and(|active| !active.is_empty());
        LogStats { segments: self.older.len() as u64 + u64::from(active), ..self.stats }
    }
}

/// Interleaves the record headers with the entries' data for a vectored write.
fn interleave_slices<'a>(frame: &'a EncodedBatch, entries: &'a [Entry]) -> Vec<IoSlice<'a>> {
    let mut parts = Vec::with_capacity(3 * frame.cuts.len() + 1);
    let with_bytes =
        entries.iter().filter(|entry| !entry.data.is_empty() || !entry.context.is_empty());
    let mut from = 0;
    for (entry, cut) in with_bytes.zip(&frame.cuts) {
        parts.push(IoSlice::new(&frame.heads[from..*cut]));
        from = *cut;
        let bytes = [&entry.data, &entry.context];
        parts.extend(
            bytes.into_iter().filter(|bytes| !bytes.is_empty()).map(|bytes| IoSlice::new(bytes)),
        );
    }
    parts.push(IoSlice::new(&frame.heads[from..]));
    parts
}
