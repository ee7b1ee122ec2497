//! Keeps on several disks. Each disk has the whole record, and claims its share of the bytes.
use super::set::{Disks, Slot, side_by_side};
use crate::cache::RawDiskCache;
use crate::error::CacheError;
use crate::format::keep::Keep;

impl Disks {
    /// Has to be repeated after a disk has joined or left, because the shares have changed.
    pub async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        if let Some(only) = self.only() {
            return only.keep(keep).await;
        }
        // A task, so that a caller that leaves does not leave some disks with a keep that another one refuses.
        let disks = self.clone();
        let keeping = tokio::spawn(async move { disks.keep_on_each(keep).await });
        keeping.await.map_err(|_| CacheError::Closed)?
    }

    pub async fn release(&self, name: &str) -> Result<bool, CacheError> {
        let _turn = self.0.keeping.lock().await;
        let work: Vec<_> = self.each().map(|disk| disk.release(name)).collect();
        Ok(side_by_side(work).await?.contains(&true))
    }

    /// The keep as one disk has it, with that disk's share of the bytes.
    pub async fn read_keep(&self, name: &str) -> Result<Option<Keep>, CacheError> {
        let (disks, mut outcome): (Vec<&RawDiskCache>, _) = (self.each().collect(), Ok(None));
        for disk in disks {
            match disk.read_keep(name).await {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// The names of the keeps, in order.
    pub fn keep_names(&self) -> Vec<String> {
        let mut names: Vec<_> =
            self.each().flat_map(RawDiskCache::keeps).map(|keep| keep.name).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Whether a keep covers a key.
    pub fn is_kept(&self, key: &str) -> bool {
        match self.only() {
            Some(only) => only.kept_until(key).is_some(),
            None => self.each().any(|disk| disk.kept_until(key).is_some()),
        }
    }

    pub fn kept_bytes(&self) -> u64 {
        self.sum(RawDiskCache::kept_bytes)
    }

    pub fn keep_limit(&self) -> u64 {
        self.sum(RawDiskCache::keep_limit)
    }

    async fn keep_on_each(&self, keep: Keep) -> Result<(), CacheError> {
        let _turn = self.0.keeping.lock().await;
        let slots: Vec<&Slot> = self.active().collect();
        let capacity: u64 = slots.iter().map(|slot| slot.capacity()).sum();
        let mut changed = Vec::new();
        for slot in slots {
            let mut own = keep.clone();
            for stem in &mut own.stems {
                stem.bytes = slot.share(stem.bytes, capacity);
            }
            let earlier = slot.cache.read_keep(&keep.name).await.unwrap_or_default();
            if let Err(error) = slot.cache.keep(own).await {
                undo(&keep.name, changed).await;
                return Err(for_all(error, capacity, slot.capacity()));
            }
            changed.push((&slot.cache, earlier));
        }
        Ok(())
    }
}

async fn undo(name: &str, changed: Vec<(&RawDiskCache, Option<Keep>)>) {
    for (disk, earlier) in changed {
        let undone = match earlier {
            Some(earlier) => disk.keep(earlier).await,
            None => disk.release(name).await.map(drop),
        };
        if let Err(error) = undone {
            tracing::warn!(name, %error, "one disk has a keep that another one has refused; release it");
        }
    }
}

/// The refusal of one disk, with the bytes of all.
fn for_all(error: CacheError, capacity: u64, own: u64) -> CacheError {
    let CacheError::KeepTooLarge { needed, allowed, size } = error else { return error };
    let [needed, allowed] = [needed, allowed].map(|bytes| {
        u64::try_from(u128::from(bytes) * u128::from(capacity) / u128::from(own.max(1)))
            .unwrap_or(u64::MAX)
    });
    CacheError::KeepTooLarge { needed, allowed, size }
}
