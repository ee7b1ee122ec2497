//! A small cache of encoded messages, for the strategy [`Cache`](crate::OptimizationStrategy::Cache).
use std::time::{Duration, Instant};

/// Maximum number of messages in a cache. It is small enough for a linear search.
const MAX_CACHED: usize = 64;
/// Maximum time for which a message is cached. Without a limit, adding the duration to an `Instant` could overflow and panic.
const MAX_TTL: Duration = Duration::from_hours(24);

/// Messages with their keys and expiry times.
#[derive(Debug)]
pub(crate) struct MessageCache<K, M>(Vec<(K, Instant, M)>);

impl<K: Eq, M> MessageCache<K, M> {
    pub(crate) fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn find(&self, key: &K, now: Instant) -> Option<&M> {
        let (_, until, message) = self.0.iter().find(|(other, ..)| other == key)?;
        (*until > now).then_some(message)
    }

    /// Drops the expired messages, and adds this one if there is room. Evicting would leave no hits when too many keys take turns.
    pub(crate) fn insert(&mut self, key: K, message: M, now: Instant, ttl: Duration) {
        self.0.retain(|(other, until, _)| *until > now && *other != key);
        if self.0.len() < MAX_CACHED {
            self.0.push((key, now + ttl.min(MAX_TTL), message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_takes_no_message_until_one_expires() {
        let now = Instant::now();
        let mut cache = MessageCache::new();
        (0..=MAX_CACHED).for_each(|key| cache.insert(key, (), now, Duration::MAX));
        let found = |time| [0, 1, MAX_CACHED].map(|key| cache.find(&key, time).is_some());
        assert_eq!(found(now), [true, true, false]);
        assert_eq!(found(now + MAX_TTL), [false; 3]);
        cache.insert(MAX_CACHED, (), now + MAX_TTL, Duration::MAX);
        assert!(cache.find(&MAX_CACHED, now + MAX_TTL).is_some());
    }
}
