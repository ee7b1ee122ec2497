//! Hands out a whole body as a slice of the mapping or as a copy, by the fixed or the adaptive threshold.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use straightway_buffer::Reason;

use crate::cache::held::HeldSegments;
use crate::error::CacheError;
use crate::format::part;
use crate::info::CacheInfo;
use crate::read::Object;
use crate::segment::reserve::low_watermark;
use crate::zero_copy::ReadPath;

/// Bodies below the threshold are cheap to copy, so they are mapped only within this fraction of the limit on held regions.
const SHORT_BODY_DIVISOR: u64 = 4;

/// The lookups of one cache.
#[derive(Debug)]
pub(super) struct ZeroCopyLookups {
    held: Arc<HeldSegments>,
}

impl ZeroCopyLookups {
    pub(super) fn new(info: &CacheInfo) -> Self {
        Self { held: HeldSegments::new(info.regions) }
    }

    /// Returns the verified body of `object`.
    pub(super) async fn body(&self, object: &Object) -> Result<Bytes, CacheError> {
        let config = object.zero_copy_config();
        if object.len() >= config.mmap_threshold as u64 {
            return verify_or_copy(object, self.held.map(object, max_held_regions(object))).await;
        }
        if !config.adapts_whole_objects() {
            return verify_or_copy(object, None).await;
        }
        let manager = &object.reads().zero_copy;
        let cold_reads = manager.counters.cold_reads.load(Ordering::Relaxed);
        let started = Instant::now();
        let should_map = manager.choose_lookup(object.len()) == ReadPath::Mapped;
        let mapped = if should_map {
            self.held.map(object, max_held_regions(object) / SHORT_BODY_DIVISOR)
        } else {
            None
        };
        let path = if mapped.is_some() { ReadPath::Mapped } else { ReadPath::Pread };
        let body = verify_or_copy(object, mapped).await?;
        // Waiting for the disk is not a cost of either path.
        if manager.counters.cold_reads.load(Ordering::Relaxed) == cold_reads {
            manager.observe_lookup(path, object.len(), started.elapsed());
        }
        Ok(body)
    }
}

/// The regions that mapped bodies may pin: what the stores in progress leave at their limit, beside the kept
/// objects and the room for eviction.
fn max_held_regions(object: &Object) -> u64 {
    let catalog = &object.reads().catalog;
    let layout = &catalog.layout;
    let kept_regions = catalog.kept_bytes().div_ceil(part::bytes_in_region(layout.region_size));
    let regions = u64::from(layout.regions - low_watermark(layout.regions));
    regions.saturating_sub(kept_regions) / 4
}

/// Returns the `mapped` body of `object` once it is verified, or a copy if there is none.
async fn verify_or_copy(object: &Object, mapped: Option<Bytes>) -> Result<Bytes, CacheError> {
    let manager = &object.reads().zero_copy;
    let Some(mapped) = mapped else {
        manager.count_skipped();
        return object.read(0..object.len(), Reason::SmallRead).await;
    };
    // Verify the whole body now, because nothing checks the mapped bytes after they are returned.
    object.prepare(0..object.len()).await?;
    manager.count_mapped(object.len());
    Ok(mapped)
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::RawDiskCache;

    #[tokio::test]
    async fn held_bodies_below_the_threshold_leave_most_of_the_limit_to_longer_ones() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(64 << 20);
        let cache = builder.open().await.expect("opens");
        let keys: Vec<String> = (0..300).map(|key| key.to_string()).collect();
        for key in &keys {
            cache.store(key, vec![7; 30_000].into()).await.expect("stored");
        }
        cache.store("long", vec![7; 1 << 20].into()).await.expect("stored");
        for _ in 0..2 {
            let mut held = Vec::new();
            for key in &keys {
                cache.zero_copy().observe_lookup(ReadPath::Pread, 30_000, Duration::from_hours(1));
                cache.zero_copy().observe_lookup(ReadPath::Mapped, 30_000, Duration::ZERO);
                held.push(cache.lookup_zero_copy(key).await.expect("read").expect("found"));
            }
            let mapped = held.iter().filter(|body| cache.locate(body).is_some()).count() as u64;
            assert!((1..=cache.info().capacity / 16 / 30_000).contains(&mapped), "{mapped}");
            let long = cache.lookup_zero_copy("long").await.expect("read").expect("found");
            assert!(cache.locate(&long).is_some());
        }
    }
}
