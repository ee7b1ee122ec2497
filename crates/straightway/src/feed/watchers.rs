//! Tracks the clients that subscribe to HTTP request events. A request is published only if it matches the filter of one of them.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;

use super::request::{RequestEvent, RequestFilter};

/// Maximum number of clients that watch requests at once. Every request is checked against each watcher's filter.
const MAX_WATCHERS: usize = 64;

/// The filters of all clients that are watching live HTTP requests.
#[derive(Debug, Default)]
pub(super) struct RequestWatchers {
    /// A copy of the length of `filters`, so that every request can check for watchers without locking.
    count: AtomicUsize,
    filters: RwLock<Vec<RequestFilter>>,
}

/// The registration of a client that watches requests. Requests that match its filter are published until this value is dropped.
#[derive(Debug)]
pub(crate) struct RequestWatcher {
    watchers: Arc<RequestWatchers>,
    filter: RequestFilter,
}

impl RequestWatchers {
    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Registers the filter of a client that watches HTTP requests. Returns `None` if [`MAX_WATCHERS`] are already registered.
    pub(super) fn add(self: &Arc<Self>, filter: &RequestFilter) -> Option<RequestWatcher> {
        let mut filters = self.filters.write();
        if filters.len() == MAX_WATCHERS {
            return None;
        }
        filters.push(filter.clone());
        self.count.store(filters.len(), Ordering::Relaxed);
        Some(RequestWatcher { watchers: self.clone(), filter: filter.clone() })
    }

    /// Whether `request` matches the filter of any watching client.
    pub(super) fn any_accepts(&self, request: &RequestEvent) -> bool {
        self.filters.read().iter().any(|filter| filter.accepts(request))
    }
}

impl Drop for RequestWatcher {
    fn drop(&mut self) {
        let mut filters = self.watchers.filters.write();
        if let Some(index) = filters.iter().position(|filter| *filter == self.filter) {
            filters.swap_remove(index);
        }
        self.watchers.count.store(filters.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_are_limited_and_equal_ones_leave_one_by_one() {
        let watchers = Arc::new(RequestWatchers::default());
        let all = RequestFilter::default();
        let mut added: Vec<_> = (0..=MAX_WATCHERS).filter_map(|_| watchers.add(&all)).collect();
        assert_eq!((added.len(), watchers.count()), (MAX_WATCHERS, MAX_WATCHERS));
        added.truncate(1);
        assert!(watchers.count() == 1 && watchers.any_accepts(&RequestEvent::default()));
        added.clear();
        assert!(watchers.count() == 0 && !watchers.any_accepts(&RequestEvent::default()));
    }
}
