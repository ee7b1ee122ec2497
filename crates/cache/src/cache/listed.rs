//! Lookups by key or tag that find the same objects as a listing.
use crate::cache::RawDiskCache;
use crate::error::CacheError;
use crate::format::rule::RuleScope;
use crate::list::iter::ObjectIter;
use crate::meta::ObjectMeta;

impl RawDiskCache {
    /// Returns the metadata of the object under `key`. Unlike [`Self::stat`], also finds expired objects that still appear in listings.
    #[doc(hidden)]
    pub async fn stat_listed(&self, key: &str) -> Result<Option<ObjectMeta>, CacheError> {
        Ok(self.engine().reads.find_listed(key).await?.map(|description| description.meta.clone()))
    }

    /// Iterates over the objects tagged `tag`, starting at `cursor`. The iterator may also yield objects without the tag, so the caller
    /// must filter.
    #[doc(hidden)]
    pub async fn iter_tag(&self, tag: &str, cursor: u64) -> ObjectIter {
        let listing = self.engine().listing.clone();
        let scope = RuleScope::Tag(tag.into());
        let iter_task = self
            .engine()
            .blocking_pool
            .run(move || ObjectIter::with_scope(&listing, &scope, cursor));
        iter_task.await.unwrap_or_else(|| self.iter_from(cursor))
    }
}
