//! Writes checkpoints, alternately into two slots, while the cache is in use.
//!
//! A checkpoint is not an atomic snapshot. It records the journal's write position, then copies the index shard by shard while changes
//! continue. Recovery replays the journal from that position on top of the copy. The result is correct because the journal has every later
//! change, and the last change to a key wins.
use std::io;

use straightway_buffer::PooledBuffer;

use crate::durable::state::DurableState;
use crate::format::checkpoint::{
    CheckpointHeader, SegmentEntry, encode_entries, encode_rules, encode_segments,
    split_rules_into_pages,
};
use crate::format::layout::{ENTRIES_PER_PAGE, SEGMENTS_PER_PAGE};
use crate::format::location::Location;
use crate::format::units::BLOCK_BYTES;
use crate::segment::reserve::SegmentAllocator;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;

/// The size of the buffer in which checkpoint pages are collected for one write, in bytes.
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// Writes a checkpoint while the cache is in use, overwriting the older of the two stored checkpoints.
pub(crate) fn write(durable: &DurableState) -> io::Result<()> {
    // The index may contain body parts of unfinished uploads. Passing `true` makes recovery search for such orphaned parts after a crash.
    write_with(durable, true)
}

/// Writes the final checkpoint at shutdown, after the cache's background threads have stopped.
pub(crate) fn write_final(durable: &DurableState) -> io::Result<()> {
    write_with(durable, durable.catalog.orphans.may_have_orphans())
}

fn write_with(durable: &DurableState, may_have_orphans: bool) -> io::Result<()> {
    let _checkpoint_guard = durable.checkpoint_lock.lock();
    let journal = &durable.committer.journal;
    let number = journal.next_checkpoint();
    let journal_start = journal.head();
    // Read the sorted key index's write counter before copying the main index. Objects stored after this point are in the journal.
    let key_write_count = durable.keys.stored_count();
    let swept_generations = durable.catalog.rules.swept_generations();
    let (generation, rules) = durable.catalog.rules.snapshot();
    let base_offset =
        durable.disk.layout.checkpoint_offsets[usize::from(!number.is_multiple_of(2))];
    let failed_flushes = *durable.disk.failed_flushes.lock();
    let buffer = durable.disk.aligned_buffer(WRITE_BUFFER_BYTES)?;
    let mut writer = CheckpointWriter {
        disk: &durable.disk,
        base_offset,
        next_page: 0,
        checkpoint_number: number,
        buffer,
    };
    let (segments, next_seq) = snapshot_segments(&durable.catalog.segments);
    let segment_count = u32::try_from(segments.len()).unwrap_or(u32::MAX);
    for page in segments.chunks(usize_of(SEGMENTS_PER_PAGE)) {
        writer.put_page(|number, page_no| encode_segments(number, page_no, page))?;
    }
    let rule_pages = split_rules_into_pages(&rules);
    for page_rules in &rule_pages {
        writer.put_page(|number, page_no| encode_rules(number, page_no, page_rules))?;
    }
    let entry_count = writer.put_index(&durable.catalog)?;
    writer.flush()?;
    durable.disk.flush_since(failed_flushes)?;
    let header = CheckpointHeader {
        epoch: journal.epoch,
        number,
        journal_start,
        next_seq,
        segment_count,
        entry_count,
        generation,
        rule_pages: u32::try_from(rule_pages.len()).unwrap_or(u32::MAX),
        key_write_count,
        may_have_orphans,
    };
    write_block(durable, &header.encode(), base_offset)?;
    durable.disk.flush_since(failed_flushes)?;
    journal.mark_checkpointed(number, journal_start);
    durable.keys.request_flush();
    durable.catalog.rules.remove_rules(&swept_generations);
    durable.catalog.counters.checkpoints.add(1);
    Ok(())
}

fn snapshot_segments(segments: &SegmentAllocator) -> (Vec<SegmentEntry>, u64) {
    let space = segments.space.lock();
    let to_entry = |segment: &crate::segment::space::Segment| SegmentEntry {
        first_region: segment.first_region,
        regions: segment.region_count,
        seq: segment.seq,
        age: segment.eviction_order,
        cursor: segment.cursor,
        kind: segment.kind.code(),
        is_open: segment.is_open,
    };
    // Omit segments that are being freed. Their `SegmentFree` record may precede this checkpoint, in which case recovery would not replay
    // it.
    let live_segments = space.map.segments().filter(|segment| !segment.is_freeing);
    (live_segments.map(to_entry).collect(), space.map.next_seq())
}

/// The number of index entries in a full checkpoint page.
#[expect(clippy::cast_possible_truncation, reason = "a page has 240")]
const FULL_PAGE_ENTRIES: usize = ENTRIES_PER_PAGE as usize;

struct CheckpointWriter<'a> {
    disk: &'a Disk,
    base_offset: u64,
    next_page: u64,
    checkpoint_number: u64,
    /// Encoded checkpoint pages that have not been written to the disk yet.
    buffer: PooledBuffer,
}

impl CheckpointWriter<'_> {
    fn put_page(
        &mut self,
        encode: impl Fn(u64, u64) -> [u8; crate::format::BLOCK_BYTES],
    ) -> io::Result<()> {
        let block = encode(self.checkpoint_number, self.next_page);
        self.next_page += 1;
        if self.next_page >= u64::from(self.disk.layout.checkpoint_blocks) {
            return Err(io::Error::other("the checkpoint area is too small for the index"));
        }
        let offset = self.buffer.len();
        self.buffer.set_len(offset + block.len()).map_err(io::Error::other)?;
        self.buffer[offset..].copy_from_slice(&block);
        if self.buffer.len() == WRITE_BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            // Add one block for the checkpoint header, which precedes the first page.
            let end = self.base_offset + (self.next_page + 1) * BLOCK_BYTES;
            self.disk.device.write_at(&self.buffer, end - self.buffer.len() as u64)?;
        }
        self.buffer.set_len(0).map_err(io::Error::other)
    }

    fn put_index(&mut self, catalog: &Catalog) -> io::Result<u64> {
        let mut entries: Vec<(u64, Location)> = Vec::new();
        let mut entry_count = 0;
        for shard in 0..catalog.index.shard_count() {
            catalog.index.copy_shard(shard, &mut entries);
            entries.retain(|(_, location)| !catalog.is_stale(*location));
            // All pages but the last one must be full, because recovery relies on that.
            let is_last_shard = shard + 1 == catalog.index.shard_count();
            let writable_count = if is_last_shard {
                entries.len()
            } else {
                entries.len() / FULL_PAGE_ENTRIES * FULL_PAGE_ENTRIES
            };
            for page in entries[..writable_count].chunks(FULL_PAGE_ENTRIES) {
                self.put_page(|number, page_no| encode_entries(number, page_no, page))?;
                entry_count += page.len() as u64;
            }
            entries.drain(..writable_count);
        }
        Ok(entry_count)
    }
}

fn write_block(
    durable: &DurableState,
    block: &[u8; crate::format::BLOCK_BYTES],
    offset: u64,
) -> io::Result<()> {
    let mut buffer = durable.disk.journal_block()?;
    buffer.set_len(block.len()).map_err(io::Error::other)?;
    buffer.copy_from_slice(block);
    durable.disk.device.write_at(&buffer, offset)
}

fn usize_of(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RawDiskCache;

    #[tokio::test]
    async fn a_checkpoint_of_several_writes_is_read_back_whole() {
        let dir = tempfile::tempdir().expect("a folder");
        let open = async || RawDiskCache::builder(dir.path().join("c")).size(64 << 20).open().await;
        let cache = open().await.expect("opens");
        cache.store("key", vec![1; 10].into()).await.expect("stored");
        let catalog = &cache.engine().catalog;
        let location = catalog.index.find(catalog.hash("key")).expect("indexed");
        let hashes = (1..70_000u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        assert!(
            hashes.clone().count() / FULL_PAGE_ENTRIES * usize_of(BLOCK_BYTES) > WRITE_BUFFER_BYTES
        );
        for hash in hashes.clone() {
            catalog.index.insert(hash, location).expect("room");
        }
        cache.close().await.expect("closed");
        drop(cache);
        let cache = open().await.expect("opens");
        let index = &cache.engine().catalog.index;
        assert!(hashes.into_iter().all(|hash| index.find(hash).is_some()));
    }
}
