//! Clears a cache that may have missed purges. Objects that are protected from eviction stay if they are known to be still valid.
use std::io;
use std::sync::Arc;

use crate::cache::RawDiskCache;
use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::error::CacheError;
use crate::list::walk::walk;

/// Maximum number of removals that are committed in one batch.
const MAX_REMOVAL_BATCH: usize = 1024;

/// A predicate that gets an object's key and tags, and returns `true` if the object stays.
#[doc(hidden)]
pub type RetainPredicate = Arc<dyn Fn(&str, &[&str]) -> bool + Send + Sync>;

impl RawDiskCache {
    /// Durably removes every object for which `is_spared` returns `false`, including objects hidden from listings. Logs the count, with
    /// `why` as the reason. Reads every object header. Removal continues if the future is dropped.
    ///
    /// # Errors
    /// Some of the objects may still be there.
    #[doc(hidden)]
    pub async fn retain(&self, why: &str, is_spared: RetainPredicate) -> Result<(), CacheError> {
        self.sync().await?;
        let cache = self.clone();
        let removal_result =
            tokio::task::spawn_blocking(move || cache.remove_unretained(&is_spared)).await;
        let removal_result = removal_result.unwrap_or_else(|error| Err(io::Error::other(error)));
        let (objects, bytes) =
            removal_result.map_err(|source| self.io_error("dropping outdated objects", source))?;
        self.sync().await?;
        if objects > 0 {
            let path = self.engine().disk.path.display();
            tracing::warn!(%path, objects, bytes, why, "objects that may have been purged were dropped; kept ones stay");
        }
        Ok(())
    }

    /// Removes every object for which `is_spared` returns `false`. Returns `(objects, bytes)` removed. Blocks.
    fn remove_unretained(&self, is_spared: &RetainPredicate) -> io::Result<(u64, u64)> {
        let engine = self.engine();
        let commit = |hashes: &mut Vec<u64>| -> io::Result<()> {
            let removal = |hash| IndexChange::Remove {
                hash,
                current: ExpectedExtent::Any,
                why: RemovalCause::Discarded,
            };
            let changes = hashes.drain(..).map(|hash| (removal(hash), None)).collect();
            for outcome in engine.committer.try_commit_batch_blocking(changes) {
                match outcome {
                    Ok(true) => {}
                    Ok(false) => return Err(io::Error::other("an object has changed meanwhile")),
                    Err(CacheError::Io { source, .. }) => return Err(io::Error::other(source)),
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
            Ok(())
        };
        let mut hashes = Vec::new();
        let mut removed_objects = 0;
        let mut removed_bytes = 0;
        let mut commit_result = Ok(());
        let walk_result = walk(&engine.reads, |header| {
            if !is_spared(header.key, &header.tags) {
                hashes.push(header.hash);
                removed_objects += 1;
                removed_bytes += header.body_len;
            }
            if hashes.len() >= MAX_REMOVAL_BATCH {
                commit_result = commit(&mut hashes);
            }
            commit_result.is_ok()
        });
        commit_result?;
        walk_result.map_err(io::Error::other)?;
        commit(&mut hashes)?;
        Ok((removed_objects, removed_bytes))
    }
}
