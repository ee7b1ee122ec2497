//! Recovery: restores the index and the space allocation map from the newest intact checkpoint and the journal after it. It reads no
//! objects.
mod blocks;
mod shrink;

use std::io;

use self::blocks::{Block, ZERO_BLOCK, read_block, read_blocks};
use crate::config::{MIN_DEFAULT_INDEX_MEMORY, default_index_memory};
use crate::device::Device;
use crate::durable::journal::ResumePoint;
use crate::format::checkpoint::{
    CheckpointHeader, SegmentEntry, decode_entries, decode_rules, decode_segments, is_page_of,
};
use crate::format::journal::{BlockView, JournalRecord};
use crate::format::layout::FileLayout;
use crate::format::location::{ExtentRole, Location};
use crate::format::rule::PurgeRule;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};
use crate::segment::space::{Segment, SegmentClass, SpaceMap};
use crate::state::orphans::OrphanSearch;
use crate::table::{self, IndexTable};

/// The result of recovery.
#[derive(Debug)]
pub(crate) struct RecoveredState {
    pub(crate) index: IndexTable,
    /// The bytes of memory that the index may take.
    pub(crate) index_memory: u64,
    pub(crate) space_map: SpaceMap,
    pub(crate) resume_point: ResumePoint,
    pub(crate) purges: RecoveredPurges,
    /// The index entries to search for orphans: parts of large bodies that no object refers to. A crash can leave orphans behind, and so
    /// can shrinking the index. `None` if no search is needed.
    pub(crate) orphan_search: Option<OrphanSearch>,
    /// The key index's counter of stored objects, saved at the last shutdown so that counting can continue. `None` if that shutdown was not
    /// clean.
    pub(crate) key_write_count: Option<u64>,
    /// Descriptions of damaged metadata.
    pub(crate) damage: Vec<String>,
}

/// The active prefix and tag purges, as restored from the checkpoint and the journal.
#[derive(Debug, Default)]
pub(crate) struct RecoveredPurges {
    /// The sequence number of the latest purge. New objects carry this number, so that earlier purges do not affect them.
    pub(crate) generation: u64,
    pub(crate) rules: Vec<PurgeRule>,
}

/// How many segment sequence numbers are skipped at startup, so that a number assigned just before a crash is not reused.
const SEQ_SKIP: u64 = 1024;

/// The upper bound on plausible counters in stored metadata. A higher value is treated as corrupt even if its checksum matches, because it
/// could cause an overflow.
const MAX_PLAUSIBLE_COUNTER: u64 = 1 << 62;

/// The estimated memory per index entry in bytes, including room for growth.
const MEMORY_PER_ENTRY: u64 = 30;

/// Rebuilds the index from the checkpoint and the journal. `index_memory` limits the index size in bytes; `None` allows as much as needed.
///
/// If the entries do not fit, the oldest objects are dropped. If `has_keeps` returns `true`, the limit is exceeded instead, because
/// recovery cannot tell which objects are protected from eviction.
pub(crate) fn recover(
    device: &dyn Device,
    layout: &FileLayout,
    epoch: u64,
    index_memory: Option<u64>,
    has_keeps: impl Fn(&IndexTable) -> bool,
) -> io::Result<RecoveredState> {
    let mut damage = Vec::new();
    let mut headers = Vec::new();
    for (slot, base_offset) in layout.checkpoint_offsets.into_iter().enumerate() {
        match CheckpointHeader::decode(&read_block(device, base_offset)?.unwrap_or(ZERO_BLOCK)) {
            Ok(header) if header.epoch == epoch && is_plausible(&header, layout) => {
                headers.push((header, base_offset));
            }
            Ok(_) => {}
            Err(error) => damage.push(format!("checkpoint {slot}: {error}")),
        }
    }
    headers.sort_by_key(|(header, _)| std::cmp::Reverse(header.number));
    // Take the minimum over both checkpoints. The older one normally starts first, but undetected corruption could put its start past the
    // end of the journal.
    let oldest_needed_block = headers.iter().map(|(header, _)| header.journal_start).min();
    for (header, base_offset) in &headers {
        let needed_memory = estimate_index_memory(header.entry_count);
        let index_memory =
            index_memory.unwrap_or_else(|| default_index_memory(layout.size).max(needed_memory));
        match load_checkpoint(
            device,
            layout,
            header,
            *base_offset,
            IndexTable::new(index_memory.max(needed_memory)),
        )? {
            Ok((index, space_map, purges)) => {
                let mut state = ReplayState { index, space_map, purges, layout };
                let oldest_needed_block = oldest_needed_block.unwrap_or(header.journal_start);
                let mut resume_point =
                    replay(device, layout, header, oldest_needed_block, &mut state, &mut damage)?;
                // Continue numbering from the newest checkpoint, so that no number is reused. If it is damaged, skip one number, so that
                // the next checkpoint replaces it and not the only intact one.
                let is_fallback = header.number != headers[0].0.number;
                resume_point.checkpoint_number = headers[0].0.number + u64::from(is_fallback);
                match headers.get(1).filter(|_| !is_fallback) {
                    Some((older, offset)) => {
                        resume_point.lacks_copy |= !is_intact(device, older, *offset)?;
                    }
                    None => resume_point.has_gap = true,
                }
                if !resume_point.has_lost_changes {
                    let fits = state.index.len() <= table::entries_in(index_memory) / 16 * 15;
                    let should_shrink =
                        index_memory < needed_memory && (fits || !has_keeps(&state.index));
                    return Ok(finish_recovery(
                        state,
                        (index_memory, should_shrink),
                        resume_point,
                        header,
                        damage,
                    ));
                }
            }
            Err(problem) => damage.push(format!("checkpoint {}: {problem}", header.number)),
        }
    }
    let checkpoint_number = headers.first().map_or(0, |(header, _)| header.number);
    let resume_point = ResumePoint {
        head: 1,
        oldest_needed_block: 1,
        replay_start: 1,
        checkpoint_number,
        has_gap: true,
        lacks_copy: false,
        has_lost_changes: true,
    };
    let space_map = SpaceMap::new(layout.regions, layout.region_size, layout.data_offset);
    let index_memory = index_memory.unwrap_or_else(|| default_index_memory(layout.size));
    let index = IndexTable::new(index_memory);
    let purges = RecoveredPurges::default();
    Ok(RecoveredState {
        index,
        index_memory,
        space_map,
        resume_point,
        purges,
        orphan_search: None,
        key_write_count: None,
        damage,
    })
}

fn is_plausible(header: &CheckpointHeader, layout: &FileLayout) -> bool {
    let counters = [header.number, header.journal_start, header.next_seq, header.generation];
    header.entry_pages() < u64::from(layout.checkpoint_blocks)
        && header.key_write_count < 3 * MAX_PLAUSIBLE_COUNTER
        && counters.iter().all(|counter| *counter < MAX_PLAUSIBLE_COUNTER)
}

/// Estimates the bytes of memory needed for an index of `entries` entries, with room to grow.
fn estimate_index_memory(entries: u64) -> u64 {
    MIN_DEFAULT_INDEX_MEMORY.max(entries.saturating_mul(MEMORY_PER_ENTRY))
}

struct ReplayState<'a> {
    index: IndexTable,
    space_map: SpaceMap,
    purges: RecoveredPurges,
    layout: &'a FileLayout,
}

/// Whether all pages of a checkpoint are readable and its own. A crash during the next checkpoint leaves the header over other pages.
fn is_intact(device: &dyn Device, header: &CheckpointHeader, base_offset: u64) -> io::Result<bool> {
    for (page, block) in
        (0..).zip(read_blocks(device, base_offset + BLOCK_BYTES, header.page_count()))
    {
        if !block?.is_some_and(|block| is_page_of(&block, header.number, page)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Loads a whole checkpoint, or returns a description of its damage.
fn load_checkpoint(
    device: &dyn Device,
    layout: &FileLayout,
    header: &CheckpointHeader,
    base_offset: u64,
    index: IndexTable,
) -> io::Result<Result<(IndexTable, SpaceMap, RecoveredPurges), String>> {
    let rules_end = header.segment_pages() + u64::from(header.rule_pages);
    let page_count = header.page_count();
    if page_count + 1 > u64::from(layout.checkpoint_blocks) {
        return Ok(Err("claims more pages than fit".to_owned()));
    }
    index.reserve(header.entry_count);
    let mut dropped_entries = 0;
    let mut space_map = SpaceMap::new(layout.regions, layout.region_size, layout.data_offset);
    let mut purges = RecoveredPurges { generation: header.generation, rules: Vec::new() };
    for (page, block) in (0..).zip(read_blocks(device, base_offset + BLOCK_BYTES, page_count)) {
        let block = block?.unwrap_or(ZERO_BLOCK);
        if page < header.segment_pages() {
            match decode_segments(&block, header.number, page) {
                Ok(segments) => {
                    for segment in &segments {
                        install_segment(&mut space_map, layout, segment);
                    }
                }
                Err(error) => return Ok(Err(error.to_string())),
            }
        } else if page < rules_end {
            match decode_rules(&block, header.number, page) {
                Ok(rules) => purges.rules.extend(rules),
                Err(error) => return Ok(Err(error.to_string())),
            }
        } else {
            match decode_entries(&block, header.number, page) {
                Ok(entries) => {
                    for (hash, location) in entries {
                        dropped_entries += u64::from(index.insert(hash, location).is_err());
                    }
                }
                Err(error) => return Ok(Err(error.to_string())),
            }
        }
    }
    if dropped_entries > 0 {
        tracing::warn!(
            objects = dropped_entries,
            "the index has too little memory for all objects of the cache: some are dropped"
        );
    }
    space_map.skip_seq_to(header.next_seq);
    Ok(Ok((index, space_map, purges)))
}

fn install_segment(space_map: &mut SpaceMap, layout: &FileLayout, entry: &SegmentEntry) {
    let fits = entry.regions > 0
        && entry.first_region.checked_add(entry.regions).is_some_and(|end| end <= layout.regions)
        && entry.seq.max(entry.age) < MAX_PLAUSIBLE_COUNTER;
    if let Some(kind) = SegmentClass::from_code(entry.kind).filter(|_| fits) {
        let [start, end] = [entry.first_region, entry.first_region + entry.regions]
            .map(|region| space_map.region_offset(region));
        space_map.install(Segment {
            first_region: entry.first_region,
            region_count: entry.regions,
            seq: entry.seq,
            eviction_order: entry.age,
            kind,
            cursor: entry.cursor.clamp(start, end),
            is_open: entry.is_open,
            is_draining: false,
            is_freeing: false,
            live_bytes: 0,
        });
    }
}

/// Replays the journal on top of the checkpoint `checkpoint`, stopping at the first block that is missing or damaged in both journal
/// copies. Returns the position at which writing resumes.
fn replay(
    device: &dyn Device,
    layout: &FileLayout,
    checkpoint: &CheckpointHeader,
    oldest_needed_block: u64,
    state: &mut ReplayState<'_>,
    damage: &mut Vec<String>,
) -> io::Result<ResumePoint> {
    let ring_blocks = u64::from(layout.journal_blocks);
    let epoch = checkpoint.epoch;
    let mut seq = checkpoint.journal_start;
    let mut is_unreadable = false;
    while seq < checkpoint.journal_start + ring_blocks {
        let block = match read_intact_block(device, layout, epoch, seq, damage)? {
            JournalSlot::Intact(block) => block,
            JournalSlot::Unwritten => break,
            JournalSlot::Unreadable => {
                is_unreadable = true;
                break;
            }
        };
        if let Ok(view) = BlockView::parse(&block) {
            view.records().filter_map(Result::ok).for_each(|record| state.apply(record));
        }
        seq += 1;
    }
    let JournalScan { max_seen, max_synced, lacks_copy } =
        scan_journal(device, layout, epoch, oldest_needed_block, seq)?;
    let has_lost_changes = is_unreadable || max_synced >= seq && max_synced > 0;
    if has_lost_changes {
        damage
            .push(format!("journal block {seq} is lost and may have been flushed: starting empty"));
    }
    let next_block = seq.max(max_seen + 1);
    Ok(ResumePoint {
        head: next_block,
        oldest_needed_block,
        replay_start: checkpoint.journal_start,
        checkpoint_number: checkpoint.number,
        has_gap: next_block != seq,
        lacks_copy,
        has_lost_changes,
    })
}

/// The result of reading a journal block from both copies.
enum JournalSlot {
    Intact(Box<Block>),
    /// The block was never written, or its write was interrupted.
    Unwritten,
    /// Read errors make it impossible to tell whether the block was written.
    Unreadable,
}

/// Reads journal block `seq` from the first of the two journal copies in which it is intact.
fn read_intact_block(
    device: &dyn Device,
    layout: &FileLayout,
    epoch: u64,
    seq: u64,
    damage: &mut Vec<String>,
) -> io::Result<JournalSlot> {
    let slot_offset = seq % u64::from(layout.journal_blocks) * BLOCK_BYTES;
    let mut bad_copies = 0;
    let mut has_read_error = false;
    let mut is_unwritten = false;
    for copy_offset in layout.journal_offsets {
        let Some(block) = read_block(device, copy_offset + slot_offset)? else {
            bad_copies += 1;
            has_read_error = true;
            continue;
        };
        match BlockView::parse(&block) {
            Ok(view)
                if view.epoch == epoch
                    && view.seq == seq
                    && view.records().all(|record| record.is_ok()) =>
            {
                if bad_copies > 0 {
                    damage.push(format!("journal block {seq}: first copy damaged, second used"));
                }
                return Ok(JournalSlot::Intact(Box::new(block)));
            }
            other => {
                bad_copies += 1;
                // A flushed block is in both copies. If this copy holds zeros or a different valid block, the wanted block was never
                // flushed.
                is_unwritten |= other.is_ok() || block == ZERO_BLOCK;
            }
        }
    }
    Ok(if has_read_error && !is_unwritten {
        JournalSlot::Unreadable
    } else {
        JournalSlot::Unwritten
    })
}

struct JournalScan {
    /// The highest block number at or after the end of the replay, or 0. Such a block means that the journal has a gap.
    max_seen: u64,
    /// The highest block number that those blocks record as flushed.
    max_synced: u64,
    /// Whether a block that either checkpoint needs is missing in a copy of the journal.
    lacks_copy: bool,
}

/// Reads both copies of the whole journal. `seq` is the block at which replay stopped.
fn scan_journal(
    device: &dyn Device,
    layout: &FileLayout,
    epoch: u64,
    oldest_needed_block: u64,
    seq: u64,
) -> io::Result<JournalScan> {
    let mut intact_copies = 0;
    let mut max_seen = 0;
    let mut max_synced = 0;
    let ring_blocks = u64::from(layout.journal_blocks);
    for copy_offset in layout.journal_offsets {
        for block in read_blocks(device, copy_offset, ring_blocks) {
            let Some(block) = block? else {
                // Skip a full ring of block numbers. The unreadable block may be left from an interrupted write, and must not be replayed
                // if it becomes readable later.
                max_seen = max_seen.max(seq + ring_blocks);
                continue;
            };
            let Ok(view) = BlockView::parse(&block) else { continue };
            intact_copies +=
                u64::from(view.epoch == epoch && (oldest_needed_block..seq).contains(&view.seq));
            if view.epoch == epoch && (seq..MAX_PLAUSIBLE_COUNTER).contains(&view.seq) {
                max_seen = max_seen.max(view.seq);
                max_synced = max_synced.max(view.last_flushed_block);
            }
        }
    }
    let lacks_copy = intact_copies < 2 * (seq - oldest_needed_block);
    Ok(JournalScan { max_seen, max_synced, lacks_copy })
}

impl ReplayState<'_> {
    fn apply(&mut self, record: JournalRecord) {
        match record {
            JournalRecord::Insert { hash, location, extent_units } => {
                self.insert(hash, location);
                self.advance_cursor(location, extent_units);
            }
            JournalRecord::Move { hash, from, to, extent_units } => {
                if self.index.find(hash).is_some_and(|current| current.is_same_extent(from)) {
                    self.insert(hash, to);
                }
                self.advance_cursor(to, extent_units);
            }
            JournalRecord::Remove { hash } => drop(self.index.remove(hash)),
            JournalRecord::SegmentOpen { seq, first_region, regions, class } => {
                self.open_segment(seq, first_region, regions, class);
            }
            JournalRecord::SegmentFree { seq: MAX_PLAUSIBLE_COUNTER.., .. }
            | JournalRecord::Purge(PurgeRule { generation: MAX_PLAUSIBLE_COUNTER.., .. }) => {}
            JournalRecord::SegmentFree { seq, first_region } => {
                if self.space_map.segment(first_region).is_some_and(|segment| segment.seq == seq) {
                    self.space_map.free(first_region);
                }
                self.space_map.skip_seq_to(seq + 1);
            }
            JournalRecord::Purge(rule) => {
                // Avoid adding the rule twice. The checkpoint was written while changes continued, so it may already contain the rule.
                let purges = &mut self.purges;
                purges.generation = purges.generation.max(rule.generation);
                if !purges.rules.iter().any(|existing| existing.generation == rule.generation) {
                    purges.rules.push(rule);
                }
            }
        }
    }

    fn insert(&self, hash: u64, location: Location) {
        if self.index.insert(hash, location).is_err() {
            // The index is full. Treat the object as evicted, so that the key does not keep pointing to an older version.
            self.index.remove(hash);
        }
    }

    fn open_segment(&mut self, seq: u64, first_region: u32, regions: u32, class: u8) {
        if first_region >= self.layout.regions || regions > self.layout.regions - first_region {
            return;
        }
        let existing = self.space_map.segment(first_region).filter(|segment| segment.seq == seq);
        let defaults =
            (self.space_map.next_eviction_order(), self.space_map.region_offset(first_region));
        let (age, cursor) =
            existing.map_or(defaults, |existing| (existing.eviction_order, existing.cursor));
        // Use the larger size, because the checkpoint may be newer than this record and the segment may have grown in between.
        let regions = existing.map_or(regions, |existing| existing.region_count.max(regions));
        // Ignore this record if the checkpoint already has a newer segment in the same regions.
        let overlapping =
            self.space_map.first_regions_in(first_region..first_region.saturating_add(regions));
        if overlapping
            .iter()
            .filter_map(|start_region| self.space_map.segment(*start_region))
            .any(|segment| segment.seq > seq)
        {
            return;
        }
        install_segment(
            &mut self.space_map,
            self.layout,
            &SegmentEntry { first_region, regions, seq, age, cursor, kind: class, is_open: true },
        );
    }

    /// Advances a segment's write cursor past the object at `location`, because space after the cursor counts as free.
    fn advance_cursor(&mut self, location: Location, units: u64) {
        let offset = location.offset_units() * UNIT_BYTES;
        let end = offset.saturating_add(units.saturating_mul(UNIT_BYTES));
        if let Some(segment) = self.space_map.segment_of_mut(location) {
            let end_region = u64::from(segment.first_region + segment.region_count);
            let segment_end = self.layout.data_offset + end_region * self.layout.region_size;
            segment.cursor = segment.cursor.max(end.min(segment_end));
        }
    }
}

/// Finishes recovery after the journal replay. Shrinks the index to `index_memory` bytes if `should_shrink` is true, drops entries that
/// point into freed space, and recounts each segment's live bytes.
fn finish_recovery(
    state: ReplayState<'_>,
    (index_memory, should_shrink): (u64, bool),
    mut resume_point: ResumePoint,
    checkpoint: &CheckpointHeader,
    damage: Vec<String>,
) -> RecoveredState {
    let ReplayState { mut index, mut space_map, purges, .. } = state;
    let was_clean_shutdown =
        resume_point.head == resume_point.replay_start && !checkpoint.may_have_orphans;
    let recovered_entries = index.len();
    if should_shrink {
        index = shrink::shrink(&index, &mut space_map, index_memory);
    }
    let has_dropped_entries = index.len() < recovered_entries;
    // Force new checkpoints if shrinking dropped entries. Those removals are not journaled, so a crash could bring the old objects back
    // after their keys are stored again.
    resume_point.has_gap |= has_dropped_entries;
    let mut orphan_search =
        (has_dropped_entries || !was_clean_shutdown).then(OrphanSearch::default);
    space_map.count_recovered(&index);
    if let Some(search) = &mut orphan_search {
        search
            .parts
            .reserve(usize::try_from(index.len() - index.client_object_count()).unwrap_or(0));
        for (hash, location) in index.entries() {
            match location.role() {
                ExtentRole::Divided => search.records.push((hash, location)),
                ExtentRole::Part => search.parts.push((hash, location)),
                _ => {}
            }
        }
    }
    space_map.resume(BLOCK_BYTES);
    if !was_clean_shutdown {
        // Close all open segments after a crash, because unjournaled objects may lie past their write cursors. If the same key were
        // rewritten there and a power failure lost the data but not the journal record, the key would point to the old object.
        let open_segments: Vec<u32> = space_map
            .segments()
            .filter(|segment| segment.is_open)
            .map(|segment| segment.first_region)
            .collect();
        for first_region in open_segments {
            space_map.close(first_region);
        }
    }
    // Skip segment sequence numbers that may have been used. Adding the journal's growth since the checkpoint makes two recoveries from the
    // same checkpoint choose different numbers.
    space_map.skip_seq_to(
        space_map.next_seq() + SEQ_SKIP + (resume_point.head - resume_point.replay_start),
    );
    let key_write_count = was_clean_shutdown.then_some(checkpoint.key_write_count);
    RecoveredState {
        index,
        index_memory,
        space_map,
        resume_point,
        purges,
        orphan_search,
        key_write_count,
        damage,
    }
}
