//! The offline check. It reads and verifies all objects that the metadata refers to, and changes nothing.
use std::collections::HashSet;
use std::io;
use std::path::Path;

use crate::device::{CacheFile, Device};
use crate::durable::recover::{RecoveredState, recover};
use crate::error::CacheError;
use crate::format::extent::{
    ChecksumStamp, ExtentHeader, ExtentView, MAX_HEADER_BYTES, STAMP_BYTES,
};
use crate::format::hash::{hash_bytes, hash_key};
use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::format::superblock::Superblock;
use crate::format::units::{BLOCK, BLOCK_BYTES, CHUNK_BYTES, UNIT_BYTES};
use crate::format::{BLOCK_BYTES as BLOCK_LEN, FormatError, crc32c, part};

/// The result of a check.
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

/// The progress of a check.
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
    mut progress: impl FnMut(FsckProgress),
) -> Result<FsckReport, CacheError> {
    let path = path.as_ref();
    let failed =
        |what| move |source: io::Error| CacheError::Io { what, path: path.to_path_buf(), source };
    let file = CacheFile::open_for_reading(path)?;
    let (superblock, metadata_damage) = read_superblock(&file, path)?;
    // Give the index twice the memory that the maximum number of entries needs, so that recovery drops no entry.
    let index_memory = superblock.layout.max_entries().saturating_mul(32);
    let recovered =
        recover(&file, &superblock.layout, superblock.epoch, Some(index_memory), |_| false)
            .map_err(failed("reading the index"))?;
    let RecoveredState { index, map, purges, damage, .. } = recovered;
    let mut check = Check {
        file: &file,
        superblock: &superblock,
        rules: &purges.rules,
        report: FsckReport::default(),
        parts: HashSet::new(),
        chunk: vec![0; CHUNK_BYTES],
    };
    check.report.metadata_damage = metadata_damage.into_iter().chain(damage).collect();
    check.report.capacity = superblock.layout.capacity();
    check.report.regions = superblock.layout.regions;
    check.report.regions_used = superblock.layout.regions - map.free_regions();
    let total = index.len();
    let mut entries = Vec::new();
    (0..index.shards()).for_each(|shard| index.copy_shard(shard, &mut entries));
    // Check the parts of large bodies first, because an object is intact only if all its parts are. Within each group, follow file order so
    // that the disk can read ahead.
    entries.sort_unstable_by_key(|(_, location)| (!location.is_internal(), location.unit()));
    for (done, (hash, location)) in (1..).zip(entries) {
        if let Err(error) = check.check_extent(hash, location) {
            // Report an unreadable sector as a damaged object, as a running node would, and continue the check.
            let offset = location.unit() * UNIT_BYTES;
            check.report_damage(None, offset, format!("cannot be read: {error}"));
        }
        progress(FsckProgress { done, total, bytes: check.report.bytes });
    }
    Ok(check.report)
}

fn read_superblock(file: &CacheFile, path: &Path) -> Result<(Superblock, Vec<String>), CacheError> {
    let mut damage = Vec::new();
    let mut found = None;
    let mut ours = false;
    for (copy, offset) in [0, BLOCK_BYTES].into_iter().enumerate() {
        let mut block = [0; BLOCK_LEN];
        if let Err(error) = file.read_at(&mut block, offset) {
            damage.push(format!("superblock {copy}: {error}"));
            continue;
        }
        ours |= Superblock::has_magic(&block);
        match Superblock::decode(&block) {
            Ok(superblock) => found = found.or(Some(superblock)),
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
    match found {
        Some(superblock) => Ok((superblock, damage)),
        None if ours => Err(CacheError::Damaged { path: path.to_path_buf() }),
        None => Err(CacheError::Foreign { path: path.to_path_buf() }),
    }
}

struct Check<'a> {
    file: &'a CacheFile,
    superblock: &'a Superblock,
    rules: &'a [PurgeRule],
    report: FsckReport,
    /// The key hashes of the intact body parts found so far. Large bodies are stored in several parts.
    parts: HashSet<u64>,
    chunk: Vec<u8>,
}

impl Check<'_> {
    fn check_extent(&mut self, hash: u64, location: Location) -> io::Result<()> {
        let offset = location.unit() * UNIT_BYTES;
        let left = self.superblock.layout.size - offset;
        let mut head = vec![0; usize::try_from(left.min(BLOCK_BYTES)).unwrap_or(BLOCK)];
        self.file.read_at(&mut head, offset)?;
        let len = ExtentHeader::peek_len(&head).unwrap_or(0).min(MAX_HEADER_BYTES);
        if len > head.len() && len as u64 <= left {
            head.resize(len, 0);
            self.file.read_at(&mut head, offset)?;
        }
        // Report damage only for whole objects. A damaged part of a large body is reported later, under the object that it belongs to.
        let is_object = !location.is_internal();
        let view = match ExtentHeader::parse(&head) {
            Ok(view) => view,
            Err(error) => {
                if is_object {
                    self.report_damage(None, offset, error.to_string());
                }
                return Ok(());
            }
        };
        let genuine = view.key_hash() == hash
            && hash_key(&self.superblock.secret, view.key()) == hash
            && Location::seq_low(view.seq()) == location.seq_bits();
        if !genuine && is_object {
            let what = "the header does not match the index entry".to_owned();
            self.report_damage(Some(view.key()), offset, what);
        }
        let purged = |rule: &PurgeRule| rule.covers(view.generation(), view.key(), view.tags());
        if !genuine || is_object && self.rules.iter().any(purged) {
            // Skip mismatched and purged entries. A purged object may still be in the index, but readers can no longer find it.
            return Ok(());
        }
        let sound = self.check_body(&view, offset)?;
        if !is_object {
            if sound {
                self.parts.insert(hash);
            }
        } else if !sound {
            let what = "the body fails its checksum".to_owned();
            self.report_damage(Some(view.key()), offset, what);
        } else if !self.has_all_parts(&view) {
            let what = "a part of the body is missing or fails its checksum".to_owned();
            self.report_damage(Some(view.key()), offset, what);
        } else {
            self.report.objects += 1;
            self.report.bytes += view.body_len();
        }
        Ok(())
    }

    fn has_all_parts(&self, view: &ExtentView<'_>) -> bool {
        view.divided().is_none_or(|divided| {
            (0..divided.part_count(view.body_len())).all(|part| {
                let key = part::key(divided.body, part);
                self.parts.contains(&hash_bytes(&self.superblock.secret, &key))
            })
        })
    }

    fn check_body(&mut self, view: &ExtentView<'_>, offset: u64) -> io::Result<bool> {
        let body = offset + u64::from(view.body_offset());
        let mut sums = vec![0; CHUNK_BYTES / 4];
        let chunks = view.inline_len().div_ceil(CHUNK_BYTES as u64);
        let per_read = (sums.len() / 4) as u64;
        for chunk in 0..chunks {
            let place = usize::try_from(chunk % per_read).unwrap_or(0) * 4;
            if place == 0 {
                let count = usize::try_from((chunks - chunk).min(per_read)).unwrap_or(0);
                self.file
                    .read_at(&mut sums[..4 * count], offset + view.trailer_offset() + 4 * chunk)?;
            }
            let at = chunk * CHUNK_BYTES as u64;
            let len = usize::try_from((view.inline_len() - at).min(CHUNK_BYTES as u64))
                .unwrap_or(CHUNK_BYTES);
            self.file.read_at(&mut self.chunk[..len], body + at)?;
            if crc32c(&self.chunk[..len]).to_le_bytes() != sums[place..place + 4] {
                return Ok(false);
            }
        }
        if !view.is_stamped || chunks == 0 {
            return Ok(true);
        }
        let mut trailer =
            vec![0; 4 * usize::try_from(chunks).map_err(io::Error::other)? + STAMP_BYTES];
        self.file.read_at(&mut trailer, offset + view.trailer_offset())?;
        let (sums, found) = trailer.split_at(trailer.len() - STAMP_BYTES);
        Ok(ChecksumStamp { hash: view.key_hash(), stored_ms: view.stored_ms() }.compute(sums)
            == found)
    }

    fn report_damage(&mut self, key: Option<&str>, offset: u64, what: String) {
        self.report.damaged.push(FsckDamage { key: key.map(str::to_owned), offset, what });
    }
}
