//! [`EvictionProtection`]: the keys that the cache must not evict.
//!
//! The keys derive from the ledger, but the cache needs them before the ledger is loaded. They are therefore stored separately as durable
//! cache entries, in *segments* of a few hundred keys. A change rewrites only the affected segments.
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use foldhash::fast::RandomState;
use straightway_cache::{CacheError, Keep, KeepStem};
use straightway_ledger::Text;
use straightway_mirrors::Sha256;
use straightway_proxy::keep::KEPT_ELSEWHERE_MARKER;

use crate::placement::StemClaim;
use crate::storage::KeepStorage;

/// The name prefix of the durable cache entries that list the keys protected from eviction. Each entry holds one segment of the list.
const PREFIX: &str = "\u{1}protected/";
const STEMS_PER_SEGMENT: usize = 512;
/// The bitmask of the disks in use (`Disks::active_mask`) if the cache has only ever had one disk. With any other mask, startup recomputes
/// the space reserved on each disk.
const ONE_DISK: u64 = 1;

#[derive(Debug)]
pub(super) struct EvictionProtection {
    /// The protected key prefixes, grouped into numbered segments. Each segment is written to the cache as a unit.
    segments: BTreeMap<u32, BTreeSet<Text>>,
    /// The stems (key prefixes) that are protected from eviction. Uses a fast hasher, because startup hashes each stem twice.
    stems: HashMap<Text, ProtectedStem, RandomState>,
    open_segments: BTreeSet<u32>,
    /// The list of protected keys is stored in numbered segments. These are the segments that have changed since they were last written to
    /// the cache.
    dirty_segments: BTreeSet<u32>,
    /// The bitmask of the disks that were in use at the last write. If a disk joins or leaves, the whole list of protected keys is
    /// rewritten, so that the cache redistributes the space reserved for them.
    disk_mask: u64,
    /// Whether the cache may have lost segments, so that it could evict kept files until the next write.
    pub(super) may_have_gaps: bool,
}

#[derive(Debug, Clone, Copy)]
struct ProtectedStem {
    segment: u32,
    claim: StemClaim,
}

impl Default for EvictionProtection {
    fn default() -> Self {
        Self {
            segments: BTreeMap::new(),
            stems: HashMap::default(),
            open_segments: BTreeSet::new(),
            dirty_segments: BTreeSet::new(),
            disk_mask: ONE_DISK,
            may_have_gaps: false,
        }
    }
}

impl EvictionProtection {
    /// Preallocates the hash table of protected keys, to avoid rehashing while they are loaded. Estimates the size from `names`, the names
    /// of the durable cache entries to load.
    pub(super) fn reserve_for(&mut self, names: &[String]) {
        let segment_count = names.iter().filter(|name| name.starts_with(PREFIX)).count();
        self.stems.reserve(segment_count * STEMS_PER_SEGMENT);
    }

    /// Loads the protected keys from `keep`, a durable cache entry, and returns `None`. If the entry is not part of the list of protected
    /// keys, returns it unchanged.
    pub(super) fn try_consume(&mut self, keep: Keep) -> Option<Keep> {
        let Some(segment_id) =
            keep.name.strip_prefix(PREFIX).and_then(|segment_id| segment_id.parse().ok())
        else {
            return Some(keep);
        };
        let mut segment = Vec::with_capacity(keep.stems.len());
        for KeepStem { stem, bytes } in &keep.stems {
            let (stem, claim) = match stem.strip_prefix(KEPT_ELSEWHERE_MARKER) {
                Some(stem) => (Text::from(stem), StemClaim::Elsewhere),
                None => (Text::from(&**stem), StemClaim::Here(*bytes)),
            };
            // A crash may have left the same key in two segments. Use the first occurrence, and rewrite this segment without the duplicate.
            if let Entry::Vacant(entry) = self.stems.entry(stem.clone()) {
                entry.insert(ProtectedStem { segment: segment_id, claim });
                segment.push(stem);
            } else {
                self.dirty_segments.insert(segment_id);
            }
        }
        self.open_segments.extend((segment.len() < STEMS_PER_SEGMENT).then_some(segment_id));
        self.segments.insert(segment_id, segment.into_iter().collect());
        None
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stems.is_empty()
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = (&Text, StemClaim)> {
        self.stems.iter().map(|(stem, entry)| (stem, entry.claim))
    }

    /// Sets the protection and reserved space for the key prefix `stem`. `None` makes it evictable. Takes effect in the cache at the next
    /// [`Self::write`].
    pub(super) fn set(&mut self, stem: &Text, claim: Option<StemClaim>) {
        let existing = self.stems.get(stem);
        if existing.map(|existing| existing.claim) == claim {
            return;
        }
        let segment_id = match existing {
            Some(existing) => existing.segment,
            None => self.open_segments.first().copied().unwrap_or_else(|| {
                self.segments.last_key_value().map_or(0, |(last_id, _)| last_id + 1)
            }),
        };
        let segment = self.segments.entry(segment_id).or_default();

        if let Some(claim) = claim {
            segment.insert(stem.clone());
            self.stems.insert(stem.clone(), ProtectedStem { segment: segment_id, claim });
        } else {
            segment.remove(stem);
            self.stems.remove(stem);
        }
        if segment.len() < STEMS_PER_SEGMENT {
            self.open_segments.insert(segment_id);
        } else {
            self.open_segments.remove(&segment_id);
        }
        self.dirty_segments.insert(segment_id);
    }

    /// Replaces the protected key prefixes with those that `claims` yields, which must be distinct.
    pub(super) fn set_all<'a, I: Iterator<Item = (&'a Text, StemClaim)>>(
        &mut self,
        claims: impl Fn() -> I,
    ) {
        let mut count = 0;
        for (stem, claim) in claims() {
            self.set(stem, Some(claim));
            count += 1;
        }
        if self.stems.len() > count {
            let claimed_stems: HashSet<_, RandomState> = claims().map(|(stem, _)| stem).collect();
            let surplus_stems: Vec<_> =
                self.stems.keys().filter(|stem| !claimed_stems.contains(*stem)).cloned().collect();
            for stem in surplus_stems {
                self.set(&stem, None);
            }
        }
    }

    /// Marks the entry for the protected key prefix `stem` as dirty, so that it is written to the cache again. That write makes the cache
    /// redistribute the reserved space according to what each disk now stores.
    pub(super) fn mark_for_rewrite(&mut self, stem: &Text) {
        self.dirty_segments.extend(self.stems.get(stem).map(|entry| entry.segment));
    }

    /// Returns the names of the segments that each disk should have.
    pub(super) fn record_names(&self) -> Vec<String> {
        let written = self
            .segments
            .iter()
            .filter(|(id, stems)| !stems.is_empty() && !self.dirty_segments.contains(id));
        written.map(|(id, _)| format!("{PREFIX}{id}")).collect()
    }

    /// Has the segments among the cache's records `names` written again.
    pub(super) fn mark_damaged(&mut self, names: &[String]) {
        let ids = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse::<u32>().ok());
        self.dirty_segments.extend(ids);
    }

    /// Protects the stems of all modified segments by one record, because writing the first segment could evict the files of the second.
    /// The record has the name of a further, empty segment, so it is released after the others are written.
    async fn close_gaps(&mut self, storage: &KeepStorage) -> Result<(), CacheError> {
        let stems: BTreeSet<Text> = self
            .dirty_segments
            .iter()
            .filter_map(|id| self.segments.get(id))
            .flatten()
            .cloned()
            .collect();
        let id = self.segments.last_key_value().map_or(0, |(last_id, _)| last_id + 1);
        self.dirty_segments.insert(id);
        storage.amend(self.keep_of(format!("{PREFIX}{id}"), &stems)).await
    }

    /// Writes the modified segments of the protected key set to the cache. The next call retries any that fail.
    pub(super) async fn write(&mut self, storage: &KeepStorage) -> Result<(), CacheError> {
        if std::mem::take(&mut self.may_have_gaps) && self.dirty_segments.len() > 1 {
            self.close_gaps(storage).await?;
        }
        let disk_mask = storage.disks.active_mask();
        if std::mem::replace(&mut self.disk_mask, disk_mask) != disk_mask {
            self.dirty_segments.extend(self.segments.keys());
        }
        let mut outcome = Ok(());
        for segment_id in self.dirty_segments.clone() {
            let name = format!("{PREFIX}{segment_id}");
            let write_result =
                match self.segments.get(&segment_id).filter(|segment| !segment.is_empty()) {
                    Some(segment) => storage.amend(self.keep_of(name, segment)).await,
                    None => storage.release(&name).await.map(drop),
                };
            match write_result {
                Ok(()) => drop(self.dirty_segments.remove(&segment_id)),
                // This segment exceeds the cache's limit for kept data. Write the remaining segments anyway, because they may release keys.
                Err(CacheError::KeepOverLimit { .. }) => outcome = write_result,
                Err(error) => return Err(error),
            }
        }
        outcome
    }

    fn keep_of(&self, name: String, segment: &BTreeSet<Text>) -> Keep {
        let stem_of = |(stem, entry): (&Text, &ProtectedStem)| match entry.claim {
            StemClaim::Here(bytes) => KeepStem { stem: stem.to_string(), bytes },
            StemClaim::Elsewhere => {
                KeepStem { stem: format!("{KEPT_ELSEWHERE_MARKER}{stem}"), bytes: 0 }
            }
        };
        let stems: Vec<_> =
            segment.iter().filter_map(|stem| self.stems.get_key_value(stem)).map(stem_of).collect();
        // Store a digest of the keys as the entry's `note`, because the cache compares notes to tell whether its disks hold the same entry.
        let digest = stems
            .iter()
            .fold(Sha256::new(), |hasher, stem| hasher.chain_update(&stem.stem).chain_update([0]));
        Keep { name, until_ms: Keep::FOREVER, stems, note: digest.finalize().to_vec().into() }
    }
}
