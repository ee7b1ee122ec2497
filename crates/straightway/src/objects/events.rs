//! Publishes changes to this node's cache as events. Events name cached origin responses the same way as listings do.
use std::sync::Arc;

use straightway_cache::{ObjectMeta, Observer, Purge, Removal};

use super::names::{is_url, name_of_key, url_of_key};
use crate::feed::FeedObserver;

/// Publishes changes of the cache as events.
#[derive(Debug)]
pub(crate) struct CacheEvents(Arc<FeedObserver>);

impl CacheEvents {
    /// Creates an observer that publishes cache changes to `feed`.
    pub(crate) fn new(feed: Arc<FeedObserver>) -> Self {
        Self(feed)
    }
}

impl Observer for CacheEvents {
    fn stored(&self, key: &str, meta: &ObjectMeta) {
        // Hide the internal entry that lists a URL's `Vary` variants. It is recognized by its empty body and immediate expiry.
        let is_hidden = || {
            meta.len == 0 && meta.expires_ms.is_some_and(|expires_ms| expires_ms <= meta.stored_ms)
        };
        if let Some(name) = name_of_key(key)
            && !(is_url(key) && is_hidden())
        {
            self.0.stored(name, meta);
        }
    }

    fn removed(&self, key: &str, reason: Removal) {
        if let Some(name) = name_of_key(key) {
            self.0.removed(name, reason);
        }
    }

    fn purged(&self, target: &Purge) {
        match target {
            Purge::Key(key) => self.0.purged(&Purge::Key(url_of_key(key).to_owned())),
            target => self.0.purged(target),
        }
    }
}
