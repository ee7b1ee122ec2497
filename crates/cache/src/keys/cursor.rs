//! A cursor over one sorted run of the key index.
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::blobs::BlobStore;
use super::block::{self, BLOCK, NameReader, block_address};
use super::run::{SortedRun, blob_of};

/// Maximum number of blocks that a cursor fetches in one read. The first read fetches one block.
const MAX_READ_BLOCKS: usize = 16;

/// A cursor over the entries of one [`SortedRun`], an immutable on-disk table of the key index.
pub(super) struct RunCursor<'a> {
    blobs: &'a dyn BlobStore,
    run: Arc<SortedRun>,
    part_index: usize,
    /// The data block after the current one.
    next_block: usize,
    buffer: Vec<u8>,
    /// The numbers of the blocks in `buffer`, relative to the current part of the run.
    buffered_blocks: Range<usize>,
    /// The byte offset of the current block in `buffer`.
    block_offset: usize,
    name_reader: NameReader,
    name: Vec<u8>,
    at_end: bool,
}

impl<'a> RunCursor<'a> {
    /// Creates a cursor positioned at the first entry `>= from`.
    pub(super) fn new(
        blobs: &'a dyn BlobStore,
        run: Arc<SortedRun>,
        from: &[u8],
    ) -> io::Result<Self> {
        let (part, next_block) = run.search(blobs, from)?;
        let mut cursor = Self {
            blobs,
            run,
            part_index: part,
            next_block,
            buffer: Vec::new(),
            buffered_blocks: 0..0,
            block_offset: 0,
            name_reader: NameReader::default(),
            name: Vec::new(),
            at_end: false,
        };
        cursor.advance()?;
        while cursor.name().is_some_and(|name| name < from) {
            cursor.advance()?;
        }
        Ok(cursor)
    }

    /// The sorted run (on-disk table of keys) that this cursor reads.
    pub(super) fn run(&self) -> &Arc<SortedRun> {
        &self.run
    }

    /// The entry under the cursor, or `None` after the last entry.
    pub(super) fn name(&self) -> Option<&[u8]> {
        (!self.at_end).then_some(&self.name)
    }

    pub(super) fn advance(&mut self) -> io::Result<()> {
        while !self.at_end {
            let block = self.buffer.get(self.block_offset..).unwrap_or_default();
            if self.name_reader.next(block, &mut self.name)? {
                return Ok(());
            }
            self.enter_next_block()?;
        }
        Ok(())
    }

    fn enter_next_block(&mut self) -> io::Result<()> {
        let Some(mut part) = self.run.parts.get(self.part_index) else {
            self.at_end = true;
            return Ok(());
        };
        if self.next_block >= part.counts.data {
            self.part_index += 1;
            self.next_block = 0;
            self.buffered_blocks = 0..0;
            let Some(next) = self.run.parts.get(self.part_index) else {
                self.at_end = true;
                return Ok(());
            };
            part = next;
        }
        let blob = blob_of(self.run.id, self.part_index);
        if !self.buffered_blocks.contains(&self.next_block) {
            // Double the read size each time, so that a short listing reads little while a merge gets large sequential reads.
            let blocks = (self.buffer.len() / BLOCK * 2).clamp(1, MAX_READ_BLOCKS);
            let end = part.counts.data.min(self.next_block + blocks);
            self.buffered_blocks = self.next_block..end;
            self.buffer.resize(self.buffered_blocks.len() * BLOCK, 0);
            self.run.recent_reads.read(
                self.blobs,
                blob,
                self.next_block * BLOCK,
                &mut self.buffer,
            )?;
        }
        self.block_offset = (self.next_block - self.buffered_blocks.start) * BLOCK;
        let block = &self.buffer[self.block_offset..self.block_offset + BLOCK];
        (_, self.name_reader) = block::open(block, block_address(blob, self.next_block))?;
        self.next_block += 1;
        Ok(())
    }
}
