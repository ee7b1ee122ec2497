//! Clears a cache that may have missed purges, except for kept objects that are known to be still valid.
use std::io;
use std::sync::Arc;

use crate::cache::RawDiskCache;
use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::error::CacheError;
use crate::list::walk::walk;

/// Maximum number of removals that are committed in one batch.
const BATCH: usize = 1024;

/// A predicate that gets an object's key and tags, and returns `true` if the object stays.
#[doc(hidden)]
pub type SpareTest = Arc<dyn Fn(&str, &[&str]) -> bool + Send + Sync>;

impl RawDiskCache {
    /// Durably removes every object for which `is_spared` returns `false`, including objects hidden from listings. Logs the count, with
    /// `why` as the reason. Reads every object header. Removal continues if the future is dropped.
    ///
    /// # Errors
    /// Some of the objects may still be there.
    #[doc(hidden)]
    pub async fn retain(&self, why: &str, is_spared: SpareTest) -> Result<(), CacheError> {
        self.sync().await?;
        let cache = self.clone();
        let dropped = tokio::task::spawn_blocking(move || cache.drop_others(&is_spared)).await;
        let (objects, bytes) = dropped.ok().flatten().ok_or_else(|| {
            self.io_error("dropping outdated objects", io::Error::other("a read or write failed"))
        })?;
        self.sync().await?;
        if objects > 0 {
            let path = self.engine().disk.path.display();
            tracing::warn!(%path, objects, bytes, why, "objects that may have been purged were dropped; kept ones stay");
        }
        Ok(())
    }

    /// Removes every object for which `is_spared` returns `false`. Returns `(objects, bytes)` removed, or `None` after a disk error.
    /// Blocks.
    fn drop_others(&self, is_spared: &SpareTest) -> Option<(u64, u64)> {
        let engine = self.engine();
        let commit = |hashes: &mut Vec<u64>| {
            let removal = |hash| IndexChange::Remove {
                hash,
                current: ExpectedExtent::Any,
                why: RemovalCause::Discarded,
            };
            let changes = hashes.drain(..).map(|hash| (removal(hash), None)).collect();
            !engine.committer.commit_together(changes).contains(&false)
        };
        let mut hashes = Vec::new();
        let mut objects = 0;
        let mut bytes = 0;
        let is_whole = walk(&engine.reads, |header| {
            if !is_spared(header.key, &header.tags) {
                hashes.push(header.hash);
                objects += 1;
                bytes += header.body_len;
            }
            hashes.len() < BATCH || commit(&mut hashes)
        });
        (is_whole && commit(&mut hashes)).then_some((objects, bytes))
    }
}
