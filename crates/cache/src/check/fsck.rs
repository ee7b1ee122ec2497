//! The offline check. It reads and verifies all objects that the metadata refers to, and changes nothing.
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::Path;

use crate::device::{CacheFile, Device};
use crate::durable::recover::{RecoveredState, recover};
use crate::error::CacheError;
use crate::format::extent::{
    ChecksumStamp, ExtentHeader, ExtentView, MAX_HEADER_BYTES, STAMP_BYTES,
};
use crate::format::hash::{hash_bytes, hash_key};
use crate::format::keep::Keep;
use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::format::superblock::Superblock;
use crate::format::units::{BLOCK, BLOCK_BYTES, CHUNK_BYTES, UNIT_BYTES};
use crate::format::{BLOCK_BYTES as BLOCK_LEN, FormatError, crc32c, part};
use crate::table::IndexTable;
use crate::write::blobs::blob_hash;
use crate::write::keeps::{read_record, used_slots};

/// The result of checking a cache file for damage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FsckReport {
    /// The number of objects with an intact header and body.
    pub objects: u64,
    /// The total body size of the intact objects, in bytes.
    pub bytes: u64,
    /// Damaged objects.
    pub damaged: Vec<FsckDamage>,
    /// One message for each piece of damaged metadata. Metadata is stored twice, so the check uses the other copy. Objects may be missing
    /// if both copies are damaged.
    pub metadata_damage: Vec<String>,
    /// The space available for objects in the cache file, in bytes.
    pub capacity: u64,
    /// The number of regions (the cache file's fixed-size allocation units) in use.
    pub regions_used: u32,
    /// The total number of regions (fixed-size allocation units) in the cache file.
    pub regions: u32,
}

impl FsckReport {
    /// Whether no damage was found.
    pub fn is_clean(&self) -> bool {
        self.damaged.is_empty() && self.metadata_damage.is_empty()
    }
}

/// A damaged object, which a node would not serve.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FsckDamage {
    /// The object's key. `None`: its header cannot be read.
    pub key: Option<String>,
    /// The object's byte offset in the cache file.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
}

/// The progress of checking a cache file for damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FsckProgress {
    /// The number of index entries checked so far.
    pub done: u64,
    /// The total number of index entries.
    pub total: u64,
    /// The number of body bytes verified so far.
    pub bytes: u64,
}

/// Checks a cache file that no node uses. Blocks; calls `progress` after each object.
///
/// # Errors
/// [`CacheError::InUse`], [`CacheError::Foreign`], [`CacheError::NewerFormat`], [`CacheError::Damaged`] (both
/// superblocks), [`CacheError::Io`]. Damage to objects and to one copy of the metadata is in the report.
///
/// ```
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let path = dir.path().join("straightway.cache");
/// let cache = straightway_cache::RawDiskCache::new(&path, 4 << 20, 4096, Duration::ZERO).await?;
/// cache.store("key", bytes::Bytes::from_static(b"body")).await?;
/// cache.close().await?;
/// drop(cache);
/// let report = straightway_cache::fsck(&path, |_| {})?;
/// assert!(report.is_clean());
/// assert_eq!((report.objects, report.bytes), (1, 4));
/// # Ok(()) }
/// ```
pub fn fsck(
    path: impl AsRef<Path>,
    progress: impl FnMut(FsckProgress),
) -> Result<FsckReport, CacheError> {
    fsck_with_keeps(path.as_ref(), progress).map(|(report, _)| report)
}

/// Like [`fsck`], and returns the records of keeps, with `None` for each damaged one. Only their owner can tell what is missing.
#[doc(hidden)]
pub fn fsck_with_keeps(
    path: &Path,
    mut progress: impl FnMut(FsckProgress),
) -> Result<(FsckReport, Vec<Option<Keep>>), CacheError> {
    let io_error =
        |what| move |source: io::Error| CacheError::Io { what, path: path.to_path_buf(), source };
    let file = CacheFile::open_for_reading(path)?;
    let (superblock, metadata_damage) = read_superblock(&file, path)?;
    // Give the index twice the memory that the maximum number of entries needs, so that recovery drops no entry.
    let index_memory = superblock.layout.max_entries().saturating_mul(32);
    let recovered =
        recover(&file, &superblock.layout, superblock.epoch, Some(index_memory), |_| false)
            .map_err(io_error("reading the index"))?;
    let RecoveredState { index, space_map: map, purges, damage, .. } = recovered;
    let mut checker = FsckChecker {
        file: &file,
        superblock: &superblock,
        rules: &purges.rules,
        report: FsckReport::default(),
        parts: HashSet::new(),
        chunk: vec![0; CHUNK_BYTES],
    };
    checker.report.metadata_damage = metadata_damage.into_iter().chain(damage).collect();
    checker.report.capacity = superblock.layout.capacity();
    checker.report.regions = superblock.layout.regions;
    checker.report.regions_used = superblock.layout.regions - map.free_regions();
    let total = index.len();
    let mut entries = Vec::new();
    (0..index.shard_count()).for_each(|shard| index.copy_shard(shard, &mut entries));
    // Check the parts of large bodies first, because an object is intact only if all its parts are. Within each group, follow file order so
    // that the disk can read ahead.
    entries.sort_unstable_by_key(|(_, location)| {
        (!location.is_part_or_internal(), location.offset_units())
    });
    for (done, (hash, location)) in (1..).zip(entries) {
        if let Err(error) = checker.check_extent(hash, location) {
            // Report an unreadable sector as a damaged object, as a running node would, and continue the check.
            let offset = location.offset_units() * UNIT_BYTES;
            checker.report_damage(None, offset, format!("cannot be read: {error}"));
        }
        progress(FsckProgress { done, total, bytes: checker.report.bytes });
    }
    let keeps = checker.read_keeps(&index);
    Ok((checker.report, keeps))
}

fn read_superblock(file: &CacheFile, path: &Path) -> Result<(Superblock, Vec<String>), CacheError> {
    let mut damage = Vec::new();
    let mut valid_superblock = None;
    let mut has_magic = false;
    for (copy, offset) in [0, BLOCK_BYTES].into_iter().enumerate() {
        let mut block = [0; BLOCK_LEN];
        if let Err(error) = file.read_at(&mut block, offset) {
            damage.push(format!("superblock {copy}: {error}"));
            continue;
        }
        has_magic |= Superblock::has_magic(&block);
        match Superblock::decode(&block) {
            Ok(superblock) => valid_superblock = valid_superblock.or(Some(superblock)),
            Err(
                error @ (FormatError::NewerVersion { .. } | FormatError::UnknownFeature { .. }),
            ) => {
                return Err(CacheError::NewerFormat {
                    path: path.to_path_buf(),
                    found: error.to_string(),
                });
            }
            Err(error) => damage.push(format!("superblock {copy}: {error}")),
        }
    }
    match valid_superblock {
        Some(superblock) => Ok((superblock, damage)),
        None if has_magic => Err(CacheError::Damaged { path: path.to_path_buf() }),
        None => Err(CacheError::Foreign { path: path.to_path_buf() }),
    }
}

struct FsckChecker<'a> {
    file: &'a CacheFile,
    superblock: &'a Superblock,
    rules: &'a [PurgeRule],
    report: FsckReport,
    /// The key hashes of the intact body parts found so far. Large bodies are stored in several parts.
    parts: HashSet<u64>,
    chunk: Vec<u8>,
}

impl FsckChecker<'_> {
    fn check_extent(&mut self, hash: u64, location: Location) -> io::Result<()> {
        let offset = location.offset_units() * UNIT_BYTES;
        let remaining = self.superblock.layout.size - offset;
        let mut header_bytes =
            vec![0; usize::try_from(remaining.min(BLOCK_BYTES)).unwrap_or(BLOCK)];
        self.file.read_at(&mut header_bytes, offset)?;
        let header_len = ExtentHeader::peek_len(&header_bytes).unwrap_or(0).min(MAX_HEADER_BYTES);
        if header_len > header_bytes.len() && header_len as u64 <= remaining {
            header_bytes.resize(header_len, 0);
            self.file.read_at(&mut header_bytes, offset)?;
        }
        // Report damage only for whole objects. A damaged part of a large body is reported later, under the object that it belongs to.
        let is_object = !location.is_part_or_internal();
        let view = match ExtentHeader::parse(&header_bytes) {
            Ok(view) => view,
            Err(error) => {
                if is_object {
                    self.report_damage(None, offset, error.to_string());
                }
                return Ok(());
            }
        };
        let matches_index = view.key_hash() == hash
            && hash_key(&self.superblock.secret, view.key()) == hash
            && Location::seq_low(view.seq()) == location.seq_bits();
        if !matches_index && is_object {
            let message = "the header does not match the index entry".to_owned();
            self.report_damage(Some(view.key()), offset, message);
        }
        let covers_object =
            |rule: &PurgeRule| rule.covers(view.generation(), view.key(), view.tags());
        if !matches_index || is_object && self.rules.iter().any(covers_object) {
            // Skip mismatched and purged entries. A purged object may still be in the index, but readers can no longer find it.
            return Ok(());
        }
        let is_intact = self.check_body(&view, offset)?;
        if !is_object {
            if is_intact {
                self.parts.insert(hash);
            }
        } else if !is_intact {
            let message = "the body fails its checksum".to_owned();
            self.report_damage(Some(view.key()), offset, message);
        } else if !self.has_all_parts(&view) {
            let message = "a part of the body is missing or fails its checksum".to_owned();
            self.report_damage(Some(view.key()), offset, message);
        } else {
            self.report.objects += 1;
            self.report.bytes += view.body_len();
        }
        Ok(())
    }

    /// Returns the newest record of each keep. All extents must have been checked.
    fn read_keeps(&self, index: &IndexTable) -> Vec<Option<Keep>> {
        let mut damaged = Vec::new();
        let mut records = Vec::new();
        for slot in used_slots(index, &self.superblock.layout, &self.superblock.secret) {
            match self.read_keep(index, slot) {
                Ok(record) => records.push(record),
                // A crash has interrupted the writing or the removal of this record.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(_) => damaged.push(None),
            }
        }
        records.sort_unstable_by_key(|(_, sequence)| *sequence);
        let by_name = records.into_iter().map(|(keep, _)| (keep.name.clone(), keep));
        by_name.collect::<BTreeMap<_, _>>().into_values().map(Some).chain(damaged).collect()
    }

    fn read_keep(&self, index: &IndexTable, slot: u32) -> io::Result<(Keep, u64)> {
        read_record(&self.superblock.layout, slot, |number, buffer| {
            let hash = blob_hash(&self.superblock.secret, number);
            let location = index.find(hash).ok_or(io::ErrorKind::NotFound)?;
            if !self.parts.contains(&hash) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.file.read_at(buffer, location.offset_units() * UNIT_BYTES + BLOCK_BYTES)
        })
    }

    fn has_all_parts(&self, view: &ExtentView<'_>) -> bool {
        view.part_layout().is_none_or(|divided| {
            (0..divided.part_count(view.body_len())).all(|part| {
                let key = part::key(divided.body_id, part);
                self.parts.contains(&hash_bytes(&self.superblock.secret, &key))
            })
        })
    }

    fn check_body(&mut self, view: &ExtentView<'_>, offset: u64) -> io::Result<bool> {
        let body_offset = offset + u64::from(view.body_offset());
        let mut checksums = vec![0; CHUNK_BYTES / 4];
        let chunk_count = view.inline_len().div_ceil(CHUNK_BYTES as u64);
        let checksums_per_read = (checksums.len() / 4) as u64;
        for chunk in 0..chunk_count {
            let checksum_offset = usize::try_from(chunk % checksums_per_read).unwrap_or(0) * 4;
            if checksum_offset == 0 {
                let count =
                    usize::try_from((chunk_count - chunk).min(checksums_per_read)).unwrap_or(0);
                self.file.read_at(
                    &mut checksums[..4 * count],
                    offset + view.trailer_offset() + 4 * chunk,
                )?;
            }
            let chunk_offset = chunk * CHUNK_BYTES as u64;
            let len = usize::try_from((view.inline_len() - chunk_offset).min(CHUNK_BYTES as u64))
                .unwrap_or(CHUNK_BYTES);
            self.file.read_at(&mut self.chunk[..len], body_offset + chunk_offset)?;
            if crc32c(&self.chunk[..len]).to_le_bytes()
                != checksums[checksum_offset..checksum_offset + 4]
            {
                return Ok(false);
            }
        }
        if !view.is_stamped || chunk_count == 0 {
            return Ok(true);
        }
        let mut trailer =
            vec![0; 4 * usize::try_from(chunk_count).map_err(io::Error::other)? + STAMP_BYTES];
        self.file.read_at(&mut trailer, offset + view.trailer_offset())?;
        let (checksums, stored_stamp) = trailer.split_at(trailer.len() - STAMP_BYTES);
        Ok(ChecksumStamp { hash: view.key_hash(), stored_ms: view.stored_ms() }.compute(checksums)
            == stored_stamp)
    }

    fn report_damage(&mut self, key: Option<&str>, offset: u64, message: String) {
        self.report.damaged.push(FsckDamage { key: key.map(str::to_owned), offset, what: message });
    }
}
