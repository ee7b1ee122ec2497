//! Keeps: named, durable records that protect objects from eviction (`docs/internals/eviction.md`).
use std::sync::Arc;

use crate::cache::RawDiskCache;
use crate::durable::change::IndexChange;
use crate::error::CacheError;
use crate::format::keep::Keep;
use crate::state::keeps::KeepSummary;
use crate::write::WriteContext;
use crate::write::blobs::blob_key;
use crate::write::keeps::KeepRecords;
use crate::write::twins::piece_numbers;

impl RawDiskCache {
    /// Creates a [`Keep`], which protects objects from eviction, or replaces the keep with the same name. Once this returns, the keep is
    /// durable and the objects that it covers are no longer evicted, including objects stored later. They can still be purged or removed,
    /// and they still expire.
    ///
    /// After an error or a crash, either the previous keep or the new keep is in effect.
    ///
    /// # Errors
    /// [`CacheError::KeepTooLarge`] if all keeps together would exceed [`Self::keep_limit`]. A key prefix shared by several keeps counts
    /// once. [`CacheError::KeepOverLimit`] if another limit on keeps is exceeded. [`CacheError::InvalidKey`] if the name or a key prefix is
    /// not a valid key.
    #[doc(hidden)]
    pub async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.keep_with_limit(keep, self.keep_limit()).await
    }

    /// Creates or replaces a [`Keep`], which protects objects from eviction. `limit` is the maximum number of bytes that all keeps together
    /// may reserve.
    pub(crate) async fn keep_with_limit(&self, keep: Keep, limit: u64) -> Result<(), CacheError> {
        self.with_records(move |records, writes| records.put(writes, &keep, limit)).await
    }

    /// Durably deletes the keep `name`. Its objects stay cached, but lose its protection from eviction. Returns `false` if there is no such
    /// keep.
    #[doc(hidden)]
    pub async fn release(&self, name: &str) -> Result<bool, CacheError> {
        let name = name.to_owned();
        self.with_records(move |records, writes| records.release(writes, &name)).await
    }

    /// Reads the keep `name` from the disk. Returns `None` if the keep does not exist or has expired.
    ///
    /// Does not wait for a concurrent update: the previous keep is returned until its replacement is durable.
    #[doc(hidden)]
    pub async fn read_keep(&self, name: &str) -> Result<Option<Keep>, CacheError> {
        if self.engine().catalog.keep_table().and_then(|table| table.find(name)).is_none() {
            return Ok(None);
        }
        let writes = self.engine().writes.clone();
        let name = name.to_owned();
        let read_task = tokio::task::spawn_blocking(move || KeepRecords::read(&writes, &name));
        read_task.await.map_err(|_| CacheError::Closed)?
    }

    /// Reads the [`Keep`] called `name` after all keep updates in progress have finished, including updates whose callers were cancelled.
    pub(crate) async fn read_keep_after_updates(
        &self,
        name: &str,
    ) -> Result<Option<Keep>, CacheError> {
        let name = name.to_owned();
        self.with_records(move |_, writes| KeepRecords::read(writes, &name)).await
    }

    /// Reads the record of the keep `name` from the disk itself. Returns `false` if it is missing or damaged.
    pub(crate) async fn has_sound_keep(&self, name: &str) -> Result<bool, CacheError> {
        let catalog = &self.engine().catalog;
        let Some(entry) = catalog.keep_table().and_then(|table| table.find(name)) else {
            return Ok(false);
        };
        for number in piece_numbers(catalog, &entry) {
            let Some(mut piece) = self.read_back(&blob_key(number)) else { return Ok(false) };
            // One step reads a whole piece.
            let mut outcome = piece.step().await;
            if matches!(outcome, Err(CacheError::Io { .. })) {
                piece.drop_if_unreadable();
                outcome = piece.step().await;
            }
            match outcome {
                Ok(_) | Err(CacheError::PreconditionFailed { .. }) => {}
                Err(CacheError::Corrupt { .. }) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    pub(crate) async fn separate_twins(&self) -> Result<(), CacheError> {
        self.with_records(KeepRecords::separate_twins).await
    }

    /// Lists the unexpired keeps (named entries that protect objects from eviction), sorted by name. Never waits for the disk.
    #[doc(hidden)]
    pub fn keeps(&self) -> Vec<KeepSummary> {
        self.engine().catalog.keep_table().map_or_default(|table| table.summaries())
    }

    /// Returns the time until which `key` is protected from eviction, or `None` if it is not protected. If several keeps cover the key, the
    /// latest [`Keep::until_ms`] applies. The key need not have an object. Never waits for the disk, and costs one atomic load if there are
    /// no keeps.
    #[doc(hidden)]
    pub fn kept_until(&self, key: &str) -> Option<u64> {
        self.engine().catalog.kept_until(key)
    }

    /// Returns the number of bytes reserved for objects that are protected from eviction. Each keep declares a size for the key prefixes
    /// that it protects. The result counts each distinct prefix once, and adds headers and padding.
    #[doc(hidden)]
    pub fn kept_bytes(&self) -> u64 {
        self.engine().catalog.kept_bytes()
    }

    /// Whether any keep lists keys to protect from eviction. A keep may also list no keys, and only store caller data in [`Keep::note`].
    pub(crate) fn protects_objects(&self) -> bool {
        self.engine().catalog.keep_table().is_some_and(|table| table.latest_expiry_ms() > 0)
    }

    /// Maximum number of bytes that can be protected from eviction: three quarters of the space for bodies.
    #[doc(hidden)]
    pub fn keep_limit(&self) -> u64 {
        self.engine().catalog.max_kept_bytes()
    }

    /// Flushes all completed writes, so that they survive a power failure. They survive a process crash even without this call.
    #[doc(hidden)]
    pub async fn sync(&self) -> Result<(), CacheError> {
        let engine = self.engine();
        engine.committer.commit(IndexChange::flush(&engine.catalog), None).await.map(drop)
    }

    /// Runs `work` on a blocking thread, with exclusive access to the stored keep records. Dropping the future does not cancel work that
    /// has started.
    async fn with_records<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut KeepRecords, &Arc<WriteContext>) -> Result<T, CacheError>
        + Send
        + 'static,
    ) -> Result<T, CacheError> {
        let mut records = self.engine().keep_records.clone().lock_owned().await;
        let writes = self.engine().writes.clone();
        let task = tokio::task::spawn_blocking(move || work(&mut records, &writes));
        task.await.map_err(|_| CacheError::Closed)?
    }
}
