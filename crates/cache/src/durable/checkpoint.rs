//! Writes checkpoints, alternately into two slots, while the cache is in use.
//!
//! A checkpoint is fuzzy: it records the head of the journal, then copies the index shard by shard while changes
//! continue. Replaying the journal from the recorded block over the copy restores the index, because the last change to
//! a key decides and the journal has every later change.
use std::io;
use std::time::Duration;

use crate::engine::Engine;
use crate::format::checkpoint::{
    Head, SegmentEntry, encode_entries, encode_rules, encode_segments, rule_runs,
};
use crate::format::layout::{ENTRIES_PER_PAGE, SEGMENTS_PER_PAGE};
use crate::format::location::Location;
use crate::format::units::BLOCK_BYTES;
use crate::segment::reserve::Segments;

/// The longest time between two checkpoints while anything changes.
const INTERVAL: Duration = Duration::from_mins(1);

/// Delay before a failed checkpoint is tried again.
const AGAIN: Duration = Duration::from_secs(5);

/// The checkpoint thread: returns once the journal is stopped.
pub(crate) fn run(engine: &Engine) {
    let mut pause = INTERVAL;
    while engine.committer.journal.wait_until_wanted(pause) {
        pause = INTERVAL;
        // A checkpoint also drops the rules of purges whose sweep has ended, so it may be needed without any new
        // change.
        let wanted = engine.committer.journal.is_behind() || !engine.rules.swept().is_empty();
        if wanted && let Err(error) = write(engine) {
            pause = AGAIN;
            engine.counters.io_errors.add(1);
            tracing::error!(%error, "a checkpoint could not be written; the journal keeps all changes until another attempt succeeds");
        }
    }
}

/// Writes one checkpoint into the slot of the older one, while the cache is in use.
pub(crate) fn write(engine: &Engine) -> io::Result<()> {
    // The index may have parts whose record is not committed yet. If the process is killed, the next start searches for
    // them.
    write_with(engine, true)
}

/// Writes the checkpoint of a cache whose other threads have stopped.
pub(crate) fn write_last(engine: &Engine) -> io::Result<()> {
    write_with(engine, engine.orphans.may_be_left())
}

fn write_with(engine: &Engine, searching: bool) -> io::Result<()> {
    let _alone = engine.checkpointing.lock();
    let journal = &engine.committer.journal;
    let number = journal.next_checkpoint();
    let start = journal.head();
    // Read before the index is copied: the journal has the names of later objects.
    let stored = engine.keys.stored();
    let swept = engine.rules.swept();
    let (generation, rules) = engine.rules.snapshot();
    let base = engine.layout.checkpoint[usize::from(!number.is_multiple_of(2))];
    let mut dump = Dump { engine, base, page: 0, number };
    let (segments, next_seq) = segments(&engine.segments);
    let count = u32::try_from(segments.len()).unwrap_or(u32::MAX);
    for page in segments.chunks(usize_of(SEGMENTS_PER_PAGE)) {
        dump.put(|number, page_no| encode_segments(number, page_no, page))?;
    }
    let runs = rule_runs(&rules);
    for run in &runs {
        dump.put(|number, page_no| encode_rules(number, page_no, run))?;
    }
    let entries = dump.put_index()?;
    engine.device.sync()?;
    let head = Head {
        epoch: journal.epoch,
        number,
        journal_start: start,
        next_seq,
        segments: count,
        entries,
        generation,
        rule_pages: u32::try_from(runs.len()).unwrap_or(u32::MAX),
        stored,
        searching,
    };
    write_block(engine, &head.encode(), base)?;
    engine.device.sync()?;
    journal.checkpointed(number, start);
    engine.keys.write_soon();
    engine.rules.forget(&swept);
    engine.counters.checkpoints.add(1);
    Ok(())
}

fn segments(segments: &Segments) -> (Vec<SegmentEntry>, u64) {
    let space = segments.space.lock();
    let entry = |segment: &crate::segment::space::Segment| SegmentEntry {
        first: segment.first,
        regions: segment.regions,
        seq: segment.seq,
        age: segment.age,
        cursor: segment.cursor,
        kind: segment.kind.code(),
        open: segment.open,
    };
    // The journal before this checkpoint may have the freeing of a segment, so recovery must not find the segment here.
    let kept = space.map.segments().filter(|segment| !segment.freeing);
    (kept.map(entry).collect(), space.map.next_seq())
}

/// Entries in a full page.
#[expect(clippy::cast_possible_truncation, reason = "a page has 240")]
const FULL: usize = ENTRIES_PER_PAGE as usize;

struct Dump<'a> {
    engine: &'a Engine,
    base: u64,
    page: u64,
    number: u64,
}

impl Dump<'_> {
    fn put(
        &mut self,
        encode: impl Fn(u64, u64) -> [u8; crate::format::BLOCK_BYTES],
    ) -> io::Result<()> {
        let block = encode(self.number, self.page);
        self.page += 1;
        if self.page >= u64::from(self.engine.layout.checkpoint_blocks) {
            return Err(io::Error::other("the checkpoint area is too small for the index"));
        }
        write_block(self.engine, &block, self.base + self.page * BLOCK_BYTES)
    }

    fn put_index(&mut self) -> io::Result<u64> {
        let engine = self.engine;
        let mut entries: Vec<(u64, Location)> = Vec::new();
        let mut total = 0;
        for shard in 0..engine.index.shards() {
            engine.index.copy_shard(shard, &mut entries);
            entries.retain(|(_, location)| !engine.is_stale(*location));
            // All pages but the last one must be full, because recovery relies on that.
            let last = shard + 1 == engine.index.shards();
            let whole = if last { entries.len() } else { entries.len() / FULL * FULL };
            for page in entries[..whole].chunks(FULL) {
                self.put(|number, page_no| encode_entries(number, page_no, page))?;
                total += page.len() as u64;
            }
            entries.drain(..whole);
        }
        Ok(total)
    }
}

fn write_block(
    engine: &Engine,
    block: &[u8; crate::format::BLOCK_BYTES],
    offset: u64,
) -> io::Result<()> {
    let mut buffer = engine.journal_block()?;
    buffer.set_len(block.len()).map_err(io::Error::other)?;
    buffer.copy_from_slice(block);
    engine.device.write_at(&buffer, offset)
}

fn usize_of(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}
