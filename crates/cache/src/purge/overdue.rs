//! Records failed or cancelled removals and purges as *overdue* ([`crate::state::overdue`]), and retries them.
use super::PurgeContext;
use crate::durable::change::IndexChange;
use crate::error::CacheError;
use crate::state::overdue::PurgeTarget;
use crate::state::rules::MAX_RULES;

/// A guard for a removal or purge in progress. If an error or cancellation drops the guard before [`Self::disarm`], the purge becomes
/// overdue: its objects are hidden, and the purge is retried with each commit.
pub(super) struct PurgeAttempt<'a> {
    context: &'a PurgeContext,
    target: Option<PurgeTarget>,
    covers_uploads: bool,
}

impl<'a> PurgeAttempt<'a> {
    pub(super) fn for_removal(context: &'a PurgeContext, target: PurgeTarget) -> Self {
        Self { context, target: Some(target), covers_uploads: false }
    }

    pub(super) fn for_purge(context: &'a PurgeContext, target: PurgeTarget) -> Self {
        Self { context, target: Some(target), covers_uploads: true }
    }

    /// Disarms the guard. Call it once the removal or purge has been applied, or its precondition has failed.
    pub(super) fn disarm(mut self) {
        self.target = None;
    }
}

impl Drop for PurgeAttempt<'_> {
    fn drop(&mut self) {
        let Some(target) = self.target.take() else { return };
        let catalog = &self.context.catalog;
        let mut is_present = false;
        if let PurgeTarget::Key { hash, .. } = target {
            if self.covers_uploads {
                catalog.rules.purge_uploads(hash);
            }
            is_present = catalog.has_object_or_upload(hash);
        }
        catalog.rules.add_overdue(target, is_present);
    }
}

/// Retries the overdue (failed or cancelled) purges by forcing commits until none is left. Fails if a commit makes no progress.
pub(crate) async fn retry_all(context: &PurgeContext) -> Result<(), CacheError> {
    let rules = &context.catalog.rules;
    let mut remaining = rules.overdue_count();
    while remaining > 0 {
        // Commit a no-op change, because every commit also retries the overdue purges.
        context.committer.commit(IndexChange::RemoveParts(Vec::new()), None).await?;
        let previous_count = std::mem::replace(&mut remaining, rules.overdue_count());
        if remaining >= previous_count {
            return Err(CacheError::TooManyPurges { limit: MAX_RULES });
        }
    }
    Ok(())
}

/// Completes any overdue (failed or cancelled) purges that match `key` or `tags`, so that they cannot remove the object that is about to be
/// written.
pub(crate) async fn retry_matching(
    context: &PurgeContext,
    key: &str,
    tags: &[String],
) -> Result<(), CacheError> {
    let catalog = &context.catalog;
    let is_covered = || catalog.rules.is_overdue_for(catalog.hash(key), key, tags);
    if !is_covered() {
        return Ok(());
    }
    let retry_result = retry_all(context).await;
    if is_covered() { retry_result } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use crate::device::faulty::FaultyDevice;
    use crate::{CacheBuilder, Expect, Purge, RawDiskCache, StoreOptions};

    const EVERYWHERE: std::ops::Range<u64> = 0..u64::MAX;
    const KEYS: [&str; 5] = ["removed", "conditional", "purged", "prefix/1", "tagged"];

    fn builder(folder: &Path) -> CacheBuilder {
        RawDiskCache::builder(folder.join("cache")).size(16 << 20)
    }

    async fn store(cache: &RawDiskCache, key: &str, body: &'static str) {
        let options = StoreOptions { tags: vec![key.to_owned()], ..StoreOptions::default() };
        cache.store_with(key, body.into(), options).await.expect("stored");
    }

    /// A cache in which each of [`KEYS`] was removed in another way while its device refused all writes.
    async fn with_refused_purges(folder: &Path) -> (RawDiskCache, Arc<FaultyDevice>) {
        let (cache, device) = RawDiskCache::on_faulty_device(builder(folder)).expect("opens");
        let mut objects = Vec::new();
        for key in KEYS.into_iter().chain(["other"]) {
            store(&cache, key, "old").await;
            objects.push(cache.open(key).await.expect("read").expect("stored"));
        }
        device.fail_writes(EVERYWHERE);
        assert!(cache.remove("removed").await.is_err());
        let version = Expect::Version(objects[1].version());
        assert!(cache.remove_if("conditional", version).await.is_err());
        for purge in [
            Purge::Key("purged".into()),
            Purge::Prefix("prefix/".into()),
            Purge::Tag("tagged".into()),
        ] {
            assert!(cache.purge(purge).await.is_err());
        }
        for object in &objects {
            let key = &object.meta().key;
            let known = object.known();
            let found = [
                cache.contains(key).await.expect("read"),
                cache.open_known(&known).is_some(),
                cache.is_current(&known),
            ];
            assert_eq!(found, [key == "other"; 3], "{key}");
        }
        (cache, device)
    }

    #[tokio::test]
    async fn refused_purges_hide_their_objects_and_become_durable_with_the_disk() {
        let dir = tempfile::tempdir().expect("a folder");
        let (cache, device) = with_refused_purges(dir.path()).await;
        assert!(cache.retry_failed_purges().await.is_err());
        device.fail_writes(0..0);
        cache.close().await.expect("closed");
        drop((cache, device));
        let cache = builder(dir.path()).open().await.expect("opens");
        for key in KEYS.into_iter().chain(["other"]) {
            assert_eq!(cache.contains(key).await.expect("read"), key == "other", "{key}");
        }
    }

    #[tokio::test]
    async fn a_move_does_not_escape_a_refused_removal() {
        let dir = tempfile::tempdir().expect("a folder");
        let (cache, device) = with_refused_purges(dir.path()).await;
        let engine = cache.engine();
        let hash = engine.catalog.hash("conditional");
        let from = engine.catalog.index.find(hash).expect("not removed yet");
        let to = engine.catalog.index.find(engine.catalog.hash("other")).expect("stored");
        device.fail_writes(0..0);
        let change = super::IndexChange::Move { hash, from, to, units: to.size_units() };
        assert!(!engine.committer.commit(change, None).await.expect("answered").applied);
        cache.retry_failed_purges().await.expect("durable");
        assert_eq!(engine.catalog.index.find(hash), None);
    }

    #[tokio::test]
    async fn an_object_that_is_stored_after_a_refused_purge_stays() {
        for key in KEYS {
            let dir = tempfile::tempdir().expect("a folder");
            let (cache, device) = with_refused_purges(dir.path()).await;
            device.fail_writes(0..0);
            store(&cache, key, "new").await;
            cache.retry_failed_purges().await.expect("durable");
            assert_eq!(cache.lookup(key).await.expect("read"), Some("new".into()), "{key}");
        }
    }
}
