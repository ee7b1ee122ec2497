//! Requests behind routes: how they were answered, and what the origins were asked for.
use std::sync::atomic::{AtomicU64, Ordering};

use super::names::METHODS;
use crate::served::Served;
use straightway_proxy::OriginStats;
use straightway_proxy::bump;

/// Statuses that only the responses of origins have, and failures to get one. [`HttpStats`](super::HttpStats), which is public and
/// has no room for them, counts them among the others.
pub(crate) const ORIGIN_STATUSES: [u16; 11] =
    [301, 302, 303, 307, 308, 403, 410, 429, 451, 502, 504];

/// One network thread's counters for requests behind routes. Only that thread writes them.
#[derive(Debug, Default)]
pub(crate) struct ServedCounters {
    requests: [AtomicU64; Served::ALL.len()],
    sent_bytes: [AtomicU64; Served::ALL.len()],
    statuses: [[AtomicU64; ORIGIN_STATUSES.len()]; METHODS.len()],
}

impl ServedCounters {
    pub(crate) fn count_request(&self, how: Served) {
        bump(&self.requests[how as usize], 1);
    }

    /// Counts a request whose status is in no other statistic. `method` is its place in [`METHODS`].
    pub(crate) fn count_status(&self, method: usize, status: u16) {
        if let Some(at) = ORIGIN_STATUSES.iter().position(|known| *known == status) {
            bump(&self.statuses[method][at], 1);
        }
    }

    pub(crate) fn count_sent(&self, how: Served, bytes: u64) {
        bump(&self.sent_bytes[how as usize], bytes);
    }

    pub(crate) fn add_to(&self, total: &mut ServedStats) {
        let add = |sums: &mut [u64], counters: &[AtomicU64]| {
            for (sum, counter) in sums.iter_mut().zip(counters) {
                *sum += counter.load(Ordering::Relaxed);
            }
        };
        add(&mut total.requests, &self.requests);
        add(&mut total.sent_bytes, &self.sent_bytes);
        for (sums, counters) in total.statuses.iter_mut().zip(&self.statuses) {
            add(sums, counters);
        }
    }
}

/// A snapshot of the node's counters for requests behind routes.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServedStats {
    /// Requests, by [`Served`].
    pub(crate) requests: [u64; Served::ALL.len()],
    /// Bytes sent to clients, heads included, by [`Served`].
    pub(crate) sent_bytes: [u64; Served::ALL.len()],
    /// Requests by method ([`METHODS`]) and status ([`ORIGIN_STATUSES`]).
    pub(crate) statuses: [[u64; ORIGIN_STATUSES.len()]; METHODS.len()],
    /// The origins that were asked, in the order of their addresses.
    pub(crate) origins: Vec<OriginStats>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_bytes_are_added_up_over_the_threads() {
        let threads = [ServedCounters::default(), ServedCounters::default()];
        for thread in &threads {
            thread.count_request(Served::Hit);
            thread.count_sent(Served::Hit, 10);
        }
        threads[0].count_request(Served::Failed);
        let mut total = ServedStats::default();
        for thread in &threads {
            thread.add_to(&mut total);
        }
        assert_eq!(total.requests, [2, 0, 0, 0, 0, 0, 1]);
        assert_eq!(total.sent_bytes, [20, 0, 0, 0, 0, 0, 0]);
    }
}
