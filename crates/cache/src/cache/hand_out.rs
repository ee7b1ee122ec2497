//! Hands out a whole body as a slice of the mapping or as a copy, by the fixed or the adaptive threshold.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use straightway_buffer::Reason;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::CacheError;
use crate::info::CacheInfo;
use crate::read::Object;
use crate::zero_copy::ReadPath;

/// The lookups of one cache.
#[derive(Debug)]
pub(super) struct ZeroCopyLookups {
    /// The regions that mapped bodies below the threshold may still pin. Without a limit, a caller that holds on to a few short bodies
    /// could pin the whole cache. The limit is low, because a pin covers a segment of several regions.
    spare_regions: Arc<Semaphore>,
    region_bytes: u64,
}

impl ZeroCopyLookups {
    pub(super) fn new(info: &CacheInfo) -> Self {
        let spare_regions = Arc::new(Semaphore::new(info.regions as usize / 16));
        Self { spare_regions, region_bytes: info.region_size }
    }

    /// Returns the verified body of `object`.
    pub(super) async fn body(&self, object: &Object) -> Result<Bytes, CacheError> {
        let config = object.zero_copy_config();
        if object.len() >= config.mmap_threshold as u64 {
            return verify_or_copy(object, object.bytes()).await;
        }
        if !config.adapts_whole_objects() {
            return verify_or_copy(object, None).await;
        }
        let manager = &object.reads().zero_copy;
        let cold_reads = manager.counters.cold_reads.load(Ordering::Relaxed);
        let started = Instant::now();
        let should_map = manager.choose_lookup(object.len()) == ReadPath::Mapped;
        let mapped = if should_map { self.map_within_limit(object) } else { None };
        let path = if mapped.is_some() { ReadPath::Mapped } else { ReadPath::Pread };
        let body = verify_or_copy(object, mapped).await?;
        // Waiting for the disk is not a cost of either path.
        if manager.counters.cold_reads.load(Ordering::Relaxed) == cold_reads {
            manager.observe_lookup(path, object.len(), started.elapsed());
        }
        Ok(body)
    }

    fn map_within_limit(&self, object: &Object) -> Option<Bytes> {
        let regions = u32::try_from(object.len().div_ceil(self.region_bytes)).ok()?;
        let permit = self.spare_regions.clone().try_acquire_many_owned(regions).ok()?;
        Some(Bytes::from_owner(BodyWithPermit { body: object.bytes()?, _permit: permit }))
    }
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

struct BodyWithPermit {
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BodyWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::RawDiskCache;

    #[tokio::test]
    async fn held_bodies_below_the_threshold_pin_only_a_share_of_the_cache() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opens");
        cache.store("k", vec![7; 30_000].into()).await.expect("stored");
        for _ in 0..2 {
            let mut held = Vec::new();
            for _ in 0..100 {
                cache.zero_copy().observe_lookup(ReadPath::Pread, 30_000, Duration::from_hours(1));
                cache.zero_copy().observe_lookup(ReadPath::Mapped, 30_000, Duration::ZERO);
                held.push(cache.lookup_zero_copy("k").await.expect("read").expect("found"));
            }
            let mapped = held.iter().filter(|body| cache.locate(body).is_some());
            assert_eq!(mapped.count(), cache.info().regions as usize / 16);
        }
    }
}
