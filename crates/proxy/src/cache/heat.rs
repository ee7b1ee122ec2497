//! Tracks which responses this member relays from other members often enough to justify a local copy.
//!
//! The heat of a response is the number of times that it was relayed recently. A range counts as its fraction of the body, so a download in
//! many ranges counts once. Recency is measured in relayed bytes instead of seconds, because traffic, not time, evicts a copy from a cache.
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use parking_lot::Mutex;

/// Maximum length of a body from another member that is cached locally on the first request. For such a small body, the round trip to that
/// member costs more than a copy.
pub(crate) const MAX_SMALL_BODY_BYTES: u64 = 16 * 1024;
/// The number of recent relays of a response after which the next request stores a local copy. A lower value would waste space, because
/// many responses are requested only twice.
const HOT_RELAY_COUNT: f64 = 2.0;
/// Responses relayed from other members are counted in periods, which are measured in bytes. A period ends after
/// `cache capacity / PERIODS_PER_CAPACITY` bytes have been relayed.
const PERIODS_PER_CAPACITY: u64 = 8;
/// Maximum number of keys whose relays are counted in one period. Reaching it starts a new period, which limits the tables of the current
/// and the previous period to 1.1 MiB together.
const MAX_KEYS: usize = 28 * 1024;

/// Counts how often each key was recently relayed from another member (its heat). Keys are hashed, and a collision only causes an early
/// local copy.
#[derive(Debug)]
pub(crate) struct RelayPopularity {
    hasher: RandomState,
    period_bytes: u64,
    periods: Mutex<Periods>,
}

/// The relay count of each key in the current and the previous period. A key is forgotten after a whole period without a request.
#[derive(Debug, Default)]
struct Periods {
    current: HashMap<u64, f64>,
    previous: HashMap<u64, f64>,
    /// Bytes relayed in the current period.
    relayed_bytes: u64,
}

impl RelayPopularity {
    /// Creates an empty table for a cache of this capacity.
    pub(crate) fn new(capacity_bytes: u64) -> Self {
        let period_bytes = capacity_bytes / PERIODS_PER_CAPACITY;
        Self { hasher: RandomState::new(), period_bytes, periods: Mutex::default() }
    }

    /// Counts a request, and returns whether the response is popular enough for a local copy. A request for the whole body (`is_whole`)
    /// counts immediately, so that a burst of clients shares one transfer. A range counts only when its response arrives.
    pub(crate) fn record_request(&self, key: &str, is_whole: bool) -> bool {
        self.add_relay_count(key, if is_whole { 1.0 } else { 0.0 }, 0) >= HOT_RELAY_COUNT
    }

    /// Records that `len` bytes were relayed for `key`. For a range response, `complete_len` is the file's length, and the range counts as
    /// a fraction of one request.
    pub(crate) fn record_response(&self, key: &str, len: u64, complete_len: Option<u64>) {
        let fraction_of =
            |total_len: u64| (len.max(MAX_SMALL_BODY_BYTES) as f64 / total_len as f64).min(1.0);
        self.add_relay_count(key, complete_len.map_or(0.0, fraction_of), len);
    }

    /// Whether a body of `len` bytes counts as large. A local copy of a large body evicts many other responses, so this member makes one
    /// only if several clients request the body at the same time.
    pub(crate) fn is_large(&self, len: u64) -> bool {
        len > self.period_bytes
    }

    /// Decrements the relay count of a [large](Self::is_large) body when a transfer ends, so that only concurrent requests count.
    pub(crate) fn record_transfer_end(&self, key: &str) {
        self.add_relay_count(key, -1.0, 0);
    }

    /// Adds `delta` to the key's relay count and `bytes` to the period's total. Returns the previous count.
    fn add_relay_count(&self, key: &str, delta: f64, bytes: u64) -> f64 {
        let hash = self.hasher.hash_one(key);
        let Periods { current, previous, relayed_bytes } = &mut *self.periods.lock();
        let relay_count = current.get(&hash).or(previous.get(&hash)).copied().unwrap_or_default();
        if *relayed_bytes >= self.period_bytes || current.len() >= MAX_KEYS {
            std::mem::swap(current, previous);
            current.clear();
            *relayed_bytes = 0;
        }
        current.insert(hash, (relay_count + delta).max(0.0));
        *relayed_bytes = relayed_bytes.saturating_add(bytes);
        relay_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Asks for a whole response, which is relayed unless it is hot.
    fn is_hot(heat: &RelayPopularity, key: &str, len: u64) -> bool {
        let is_hot = heat.record_request(key, true);
        if !is_hot {
            heat.record_response(key, len, None);
        }
        is_hot
    }

    #[test]
    fn the_third_request_is_hot_whatever_the_length() {
        for len in [MIB, 200 * MIB] {
            let heat = RelayPopularity::new(800 * MIB);
            assert_eq!([(); 4].map(|()| is_hot(&heat, "a", len)), [false, false, true, true]);
        }
    }

    #[test]
    fn a_large_body_is_hot_only_while_it_is_relayed() {
        let heat = RelayPopularity::new(800 * MIB);
        assert!(heat.is_large(200 * MIB) && !heat.is_large(100 * MIB));
        for _ in 0..4 {
            assert!(!is_hot(&heat, "a", 200 * MIB));
            heat.record_transfer_end("a");
        }
        assert_eq!([(); 3].map(|()| is_hot(&heat, "a", 200 * MIB)), [false, false, true]);
    }

    #[test]
    fn a_herd_is_hot_before_any_response() {
        let heat = RelayPopularity::new(800 * MIB);
        assert_eq!([(); 3].map(|()| heat.record_request("a", true)), [false, false, true]);
    }

    #[test]
    fn ranges_count_as_their_share() {
        let heat = RelayPopularity::new(800 * MIB);
        for _ in 0..2 * 64 {
            assert!(!heat.record_request("a", false));
            heat.record_response("a", MIB, Some(64 * MIB));
        }
        assert!(heat.record_request("a", false));
    }

    #[test]
    fn other_traffic_cools_a_response() {
        for (others, stays_warm) in [(50, true), (250, false)] {
            let heat = RelayPopularity::new(800 * MIB);
            assert!(!is_hot(&heat, "a", MIB) && !is_hot(&heat, "a", MIB));
            assert!((0..others).all(|other| !is_hot(&heat, &other.to_string(), MIB)));
            assert_eq!(is_hot(&heat, "a", MIB), stays_warm);
        }
    }

    #[test]
    fn memory_is_bounded() {
        let heat = RelayPopularity::new(u64::MAX);
        for key in 0..3 * MAX_KEYS {
            heat.record_request(&key.to_string(), true);
        }
        let periods = heat.periods.lock();
        assert!(periods.current.capacity().max(periods.previous.capacity()) <= MAX_KEYS);
    }
}
