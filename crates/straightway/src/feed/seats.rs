//! Limits on the number of subscribers, in total and for each address.
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::counts::count;
use super::limits::FeedLimits;
use super::watchers::RequestWatcher;

/// Counts the subscribers, and enforces the total and per-address limits on them.
#[derive(Debug)]
pub(super) struct SubscriberLimiter {
    limit: usize,
    limit_per_address: usize,
    in_use: AtomicUsize,
    by_address: Mutex<HashMap<IpAddr, usize>>,
    pub(super) accepted: AtomicU64,
    pub(super) refused: AtomicU64,
}

/// Tracks whether a subscriber's access token is still valid. The weak reference expires when the token is revoked.
#[derive(Debug)]
pub(crate) struct TokenValidity(pub(crate) std::sync::Weak<()>);

impl TokenValidity {
    pub(crate) fn is_revoked(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// A guard that counts one subscriber against the subscriber limits until it is dropped.
#[derive(Debug)]
pub(super) struct SubscriberPermit {
    seats: Arc<SubscriberLimiter>,
    address: Option<IpAddr>,
    /// For a subscriber to HTTP request events, the guard that keeps matching requests being published. `None` for other subscribers.
    pub(super) watcher: Option<Box<RequestWatcher>>,
    /// Tracks whether the subscriber's token is still valid. `None` if the subscriber presented no token.
    pub(super) permit: Option<TokenValidity>,
}

impl SubscriberLimiter {
    pub(super) fn new(limits: &FeedLimits) -> Self {
        Self {
            limit: limits.max_subscribers,
            limit_per_address: limits.max_per_address,
            in_use: AtomicUsize::new(0),
            by_address: Mutex::default(),
            accepted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        }
    }

    /// The number of subscribers.
    pub(super) fn in_use(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
    }

    /// Reserves capacity for a subscriber from `address`. Returns `None` if a subscriber limit is reached.
    pub(super) fn reserve(self: &Arc<Self>, address: Option<IpAddr>) -> Option<SubscriberPermit> {
        let try_increment = |in_use: usize| (in_use < self.limit).then_some(in_use + 1);
        if self.in_use.try_update(Ordering::AcqRel, Ordering::Acquire, try_increment).is_err() {
            count(&self.refused, 1);
            return None;
        }
        // Exempt loopback addresses from the per-address limit, because all local subscribers share them.
        let address = address.filter(|address| !address.to_canonical().is_loopback());
        let seat = SubscriberPermit { seats: self.clone(), address, watcher: None, permit: None };
        if let Some(address) = address {
            let mut by_address = self.by_address.lock();
            let in_use = by_address.entry(address).or_default();
            *in_use += 1;
            if *in_use > self.limit_per_address {
                drop(by_address);
                count(&self.refused, 1);
                return None;
            }
        }
        count(&self.accepted, 1);
        Some(seat)
    }
}

impl Drop for SubscriberPermit {
    fn drop(&mut self) {
        self.seats.in_use.fetch_sub(1, Ordering::AcqRel);
        if let Some(address) = self.address {
            let mut by_address = self.seats.by_address.lock();
            if let Some(in_use) = by_address.get_mut(&address) {
                *in_use -= 1;
                if *in_use == 0 {
                    by_address.remove(&address);
                }
            }
        }
    }
}
