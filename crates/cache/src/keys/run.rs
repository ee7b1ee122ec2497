//! Sorted runs: the immutable on-disk tables of the key index. A run is stored in parts of at most 1 MiB, one per blob.
//!
//! ```text
//! part: data blocks | table blocks
//! ```
//! Each part's lookup table has a separator for every data block except the first. A separator is the shortest string that is greater than
//! all earlier entries and not greater than the block's first entry. Only the first entry of each part stays in memory, so a search reads
//! one table and one data block.
use std::io;

use super::blobs::{BlobStore, MAX_BLOB_BYTES};
use super::block::{self, BLOCK, BlockCounts, NameBlockBuilder, block_address};
use super::name::ParsedName;
use super::recent::RecentReads;

const MAX_PART_BLOCKS: usize = MAX_BLOB_BYTES / BLOCK;
/// Maximum number of parts in a sorted run. At 1 MiB per part, this allows 16 TiB.
const MAX_PARTS: usize = 1 << 24;

/// Returns the number of the blob that stores part `part` of the sorted run `run`.
pub(super) fn blob_of(run: u32, part: usize) -> u64 {
    (u64::from(run) << 24) | part as u64
}

/// The numbers of key entries and tag entries in a sorted run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RunSize {
    pub(super) keys: u64,
    pub(super) tags: u64,
}

impl RunSize {
    pub(super) fn names(self) -> u64 {
        self.keys + self.tags
    }
}

/// An immutable on-disk table of sorted key index entries, like an SSTable in an LSM tree.
#[derive(Debug)]
pub(super) struct SortedRun {
    /// The run's unique ID, starting at 1.
    pub(super) id: u32,
    pub(super) parts: Vec<RunPart>,
    pub(super) size: RunSize,
    pub(super) recent_reads: RecentReads,
}

/// The in-memory summary of one part (a blob of at most 1 MiB) of a sorted run.
#[derive(Debug)]
pub(super) struct RunPart {
    pub(super) first_name: Box<[u8]>,
    pub(super) counts: BlockCounts,
}

impl SortedRun {
    /// Opens a stored run by reading the first block of each of its `part_count` blobs. Fails if such a block is missing or corrupt.
    pub(super) fn open(
        blobs: &dyn BlobStore,
        id: u32,
        part_count: u32,
        size: RunSize,
    ) -> io::Result<Self> {
        let mut bytes = vec![0; BLOCK];
        let mut run_parts = Vec::new();
        for part in 0..part_count as usize {
            let blob = blob_of(id, part);
            blobs.read(blob, 0, &mut bytes)?;
            let (counts, mut names) = block::open(&bytes, block_address(blob, 0))?;
            let mut first_name = Vec::new();
            names.next(&bytes, &mut first_name)?;
            run_parts.push(RunPart { first_name: first_name.into(), counts });
        }
        Ok(Self { id, parts: run_parts, size, recent_reads: RecentReads::default() })
    }

    /// Finds the block at which a scan for `from` should start. The first entry `>= from` is in that block or the next. A run is stored in
    /// parts of up to 1 MiB, so the result is `(part index, block index within the part)`.
    pub(super) fn search(&self, blobs: &dyn BlobStore, from: &[u8]) -> io::Result<(usize, usize)> {
        let part_index =
            self.parts.partition_point(|part| *part.first_name <= *from).saturating_sub(1);
        let Some(part) = self.parts.get(part_index) else { return Ok((0, 0)) };
        let mut data_block = 0;
        let mut name = Vec::new();
        let mut bytes = vec![0; part.counts.tables * BLOCK];
        let blob = blob_of(self.id, part_index);
        if !bytes.is_empty() {
            self.recent_reads.read(blobs, blob, part.counts.data * BLOCK, &mut bytes)?;
        }
        for (table, bytes) in bytes.as_chunks::<BLOCK>().0.iter().enumerate() {
            let (_, mut names) = block::open(bytes, block_address(blob, part.counts.data + table))?;
            while names.next(bytes, &mut name)? {
                if name.as_slice() > from {
                    return Ok((part_index, data_block));
                }
                data_block += 1;
            }
        }
        Ok((part_index, data_block))
    }
}

/// Writes key index entries, given in ascending order, to a new [`SortedRun`] on disk.
#[derive(Debug)]
pub(super) struct RunWriter {
    run: SortedRun,
    first_name: Vec<u8>,
    data: NameBlockBuilder,
    table: NameBlockBuilder,
}

impl RunWriter {
    pub(super) fn new(id: u32) -> Self {
        let run = SortedRun {
            id,
            parts: Vec::new(),
            size: RunSize::default(),
            recent_reads: RecentReads::default(),
        };
        Self {
            run,
            first_name: Vec::new(),
            data: NameBlockBuilder::default(),
            table: NameBlockBuilder::default(),
        }
    }

    /// Appends the entry `name`, which must sort after the previous entry.
    pub(super) fn push(&mut self, blobs: &dyn BlobStore, name: &[u8]) -> io::Result<()> {
        if !self.data.has_room_for(name) {
            // Start a new part unless two more blocks fit: a data block for this entry, and possibly a lookup table block.
            if self.data.count() + self.table.count() + 2 > MAX_PART_BLOCKS {
                self.write_part(blobs)?;
            }
            if self.data.count() == 0 {
                self.first_name.clear();
                self.first_name.extend_from_slice(name);
            } else {
                self.table.push(separator(self.data.last(), name));
            }
        }
        self.data.push(name);
        match ParsedName::parse(name) {
            Some(ParsedName::Tagged(_)) => self.run.size.tags += 1,
            _ => self.run.size.keys += 1,
        }
        Ok(())
    }

    fn write_part(&mut self, blobs: &dyn BlobStore) -> io::Result<()> {
        if self.run.parts.len() == MAX_PARTS {
            return Err(io::Error::other("a run of keys has too many parts"));
        }
        let counts = BlockCounts { data: self.data.count(), tables: self.table.count() };
        let blob = blob_of(self.run.id, self.run.parts.len());
        // Record the part before writing it, so that cleanup also deletes it if the write fails.
        self.run.parts.push(RunPart { first_name: self.first_name.as_slice().into(), counts });
        blobs.write(blob, self.data.seal(&mut self.table, blob))?;
        self.data.clear();
        self.table.clear();
        Ok(())
    }

    /// Writes the buffered entries and returns the finished run, or `None` if the run is empty.
    pub(super) fn finish(&mut self, blobs: &dyn BlobStore) -> io::Result<Option<SortedRun>> {
        if self.data.count() > 0 {
            self.write_part(blobs)?;
        }
        let run = self.abandon();
        Ok((!run.parts.is_empty()).then_some(run))
    }

    /// Stops writing, and returns the run as written so far, so that the caller can delete its blobs.
    pub(super) fn abandon(&mut self) -> SortedRun {
        SortedRun {
            parts: std::mem::take(&mut self.run.parts),
            recent_reads: RecentReads::default(),
            ..self.run
        }
    }
}

/// Returns a short key that separates two adjacent blocks: the shortest prefix `p` of `name` with `previous < p <= name`. For example,
/// `apple` and `apricot` give `apr`.
fn separator<'a>(previous: &[u8], name: &'a [u8]) -> &'a [u8] {
    let prefix_len = previous.iter().zip(name).take_while(|(a, b)| a == b).count();
    &name[..name.len().min(prefix_len + 1)]
}
