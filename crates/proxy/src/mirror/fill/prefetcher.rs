//! [`Prefetcher`]: limits and deduplicates the background requests with which a mirror prefetches data for outages.
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::mirror::entries::MirrorEntries;
use crate::mirror::hub::Hub;
use crate::mirror::service_calls::Attempts;
use crate::shared::background::BackgroundTasks;

/// Runs the prefetches that a service's responses trigger.
#[derive(Debug)]
pub(crate) struct Prefetcher {
    pub(crate) entries: Arc<MirrorEntries>,
    pub(crate) hub: Arc<Hub>,
    /// The prefetch tasks. They are separate from the cache's background tasks, so that prefetches waiting for an unresponsive service
    /// cannot block revalidations.
    pub(crate) tasks: BackgroundTasks,
    pub(crate) attempts: Attempts,
    /// The URLs with running background tasks that the `warm` command waits for. Each task holds the strong reference to its URL.
    awaited_urls: Mutex<Vec<Weak<str>>>,
}

impl Prefetcher {
    pub(crate) fn new(entries: Arc<MirrorEntries>, hub: Arc<Hub>) -> Self {
        Self {
            entries,
            hub,
            tasks: BackgroundTasks::default(),
            attempts: Attempts::default(),
            awaited_urls: Mutex::default(),
        }
    }

    /// Marks a prefetch for `url` as running until the returned guard is dropped. The `warm` command waits for such prefetches when it
    /// checks that the URL is stored.
    pub(super) fn mark_running(&self, url: &str) -> Arc<str> {
        let url = Arc::from(url);
        let mut awaited_urls = self.awaited_urls.lock();
        awaited_urls.retain(|awaited_url| awaited_url.strong_count() > 0);
        awaited_urls.push(Arc::downgrade(&url));
        url
    }

    pub(super) fn is_running(&self, url: &str) -> bool {
        self.awaited_urls
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|awaited_url| *awaited_url == *url)
    }
}
