//! Keeps: named, durable records that protect objects from eviction (`docs/internals/eviction.md`).
use std::sync::Arc;

use crate::cache::RawDiskCache;
use crate::durable::change::IndexChange;
use crate::error::CacheError;
use crate::format::keep::Keep;
use crate::state::keeps::KeepSummary;
use crate::write::WriteSide;
use crate::write::keeps::KeepRecords;

impl RawDiskCache {
    /// Makes a keep, or replaces the one of that name. When this returns, the keep is on the medium, and no object that it covers is
    /// evicted any more. That includes objects that are stored later. Purges, removals and lifetimes still end them.
    ///
    /// After an error or a crash, the name has its earlier keep or the new one.
    ///
    /// # Errors
    /// [`CacheError::KeepTooLarge`] if all keeps together would take more than [`Self::keep_limit`]. A stem that several keeps have
    /// counts once. [`CacheError::KeepOverLimit`] for the other limits. [`CacheError::InvalidKey`] for a name or stem that is no valid key.
    #[doc(hidden)]
    pub async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.keep_within(keep, self.keep_limit()).await
    }

    /// As [`Self::keep`], with another limit on the bytes of all keeps.
    pub(crate) async fn keep_within(&self, keep: Keep, limit: u64) -> Result<(), CacheError> {
        self.with_records(move |records, writes| records.put(writes, &keep, limit)).await
    }

    /// Ends a keep, durably. Its objects stay as ordinary ones. `false`: no keep has this name.
    #[doc(hidden)]
    pub async fn release(&self, name: &str) -> Result<bool, CacheError> {
        let name = name.to_owned();
        self.with_records(move |records, writes| records.release(writes, &name)).await
    }

    /// A keep as it was given, read from the disk. `None`: no keep has this name, or it has ended.
    ///
    /// Does not wait for changes. During a change of this name, it returns the earlier keep until the new one is on the medium.
    #[doc(hidden)]
    pub async fn read_keep(&self, name: &str) -> Result<Option<Keep>, CacheError> {
        if self.engine().catalog.keep_table().and_then(|table| table.find(name)).is_none() {
            return Ok(None);
        }
        let writes = self.engine().writes.clone();
        let name = name.to_owned();
        let reading = tokio::task::spawn_blocking(move || KeepRecords::read(&writes, &name));
        reading.await.map_err(|_| CacheError::Closed)?
    }

    /// As [`Self::read_keep`], but waits for the changes that have begun, including those whose futures were dropped.
    pub(crate) async fn settled_keep(&self, name: &str) -> Result<Option<Keep>, CacheError> {
        let name = name.to_owned();
        self.with_records(move |_, writes| KeepRecords::read(writes, &name)).await
    }

    /// The keeps that have not ended, in the order of their names. Never waits for the disk.
    #[doc(hidden)]
    pub fn keeps(&self) -> Vec<KeepSummary> {
        self.engine().catalog.keep_table().map(|table| table.summaries()).unwrap_or_default()
    }

    /// The latest end of the keeps that cover a key, as in [`Keep::until_ms`]. `None`: no keep covers it. The key need
    /// not have an object. Never waits for the disk, and costs one atomic load if there are no keeps.
    #[doc(hidden)]
    pub fn kept_until(&self, key: &str) -> Option<u64> {
        self.engine().catalog.kept_until(key)
    }

    /// The space that the keeps claim: the declared bytes of their distinct stems, with headers and padding.
    #[doc(hidden)]
    pub fn kept_bytes(&self) -> u64 {
        self.engine().catalog.kept_bytes()
    }

    /// Whether any keep has stems, and so protects objects. A keep without stems only stores its note.
    pub(crate) fn protects_objects(&self) -> bool {
        self.engine().catalog.keep_table().is_some_and(|table| table.last_end_ms() > 0)
    }

    /// The limit on [`Self::kept_bytes`]: three quarters of the space for bodies.
    #[doc(hidden)]
    pub fn keep_limit(&self) -> u64 {
        self.engine().catalog.keeps.limits.bytes
    }

    /// Makes all stores that have returned survive a power failure. They survive a kill of the process without this.
    #[doc(hidden)]
    pub async fn sync(&self) -> Result<(), CacheError> {
        let engine = self.engine();
        engine.committer.commit(IndexChange::flush(&engine.catalog), None).await.map(drop)
    }

    /// Runs work on the records of keeps on a thread that may block, one caller at a time. The work goes on if the
    /// future is dropped.
    async fn with_records<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut KeepRecords, &Arc<WriteSide>) -> Result<T, CacheError> + Send + 'static,
    ) -> Result<T, CacheError> {
        let mut records = self.engine().keep_records.clone().lock_owned().await;
        let writes = self.engine().writes.clone();
        let working = tokio::task::spawn_blocking(move || work(&mut records, &writes));
        working.await.map_err(|_| CacheError::Closed)?
    }
}
