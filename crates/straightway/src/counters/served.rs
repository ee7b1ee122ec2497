//! Counters for requests handled by routes: cache results, status codes and origin statistics.
use std::sync::atomic::{AtomicU64, Ordering};

use straightway_proxy::{OriginStats, Reason, RouteId, bump};

use super::names::METHODS;
use crate::served::{ProxyCacheOutcome, RouteOutcome};

/// HTTP statuses that mostly come from origin servers and have their own counters here. They are missing from the fixed status list of the
/// public [`HttpStats`](super::HttpStats), which counts them as "other".
pub(crate) const ORIGIN_STATUSES: [u16; 11] =
    [301, 302, 303, 307, 308, 403, 410, 429, 451, 502, 504];

/// Maximum number of route names with separate counters. Any further routes share one extra set of counters.
const MAX_ROUTES: u16 = 128;
const ROUTE_SLOTS: usize = MAX_ROUTES as usize + 1;

/// One network thread's counters for requests handled by routes. Only that thread writes them.
#[derive(Debug)]
pub(crate) struct ServedCounters {
    statuses: [[AtomicU64; ORIGIN_STATUSES.len()]; METHODS.len()],
    routes: [RouteCounts<AtomicU64>; ROUTE_SLOTS],
    warm_hits: AtomicU64,
    warm_hit_bytes: AtomicU64,
}

/// The request and byte counters of one route, or their sums over several routes.
#[derive(Debug, Clone)]
pub(crate) struct RouteCounts<N = u64> {
    /// Number of requests for each cache result (hit, miss and so on), indexed by [`ProxyCacheOutcome`].
    pub(crate) requests: [N; ProxyCacheOutcome::ALL.len()],
    /// Bytes sent to clients, including headers, for each cache result (hit, miss and so on). Indexed by [`ProxyCacheOutcome`].
    pub(crate) sent_bytes: [N; ProxyCacheOutcome::ALL.len()],
    /// Requests that were not fresh cache hits, by [`Reason`].
    pub(crate) reasons: [N; Reason::ALL.len()],
}

/// A snapshot of the node's counters for requests handled by routes.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServedStats {
    /// The totals over all routes, including routes that a reload has removed.
    pub(crate) total: RouteCounts,
    routes: Vec<RouteCounts>,
    /// The responses that the command `warm` got from the cache, and their bytes. The totals include them.
    pub(crate) warm_hits: u64,
    pub(crate) warm_hit_bytes: u64,
    /// Requests by method ([`METHODS`]) and status ([`ORIGIN_STATUSES`]).
    pub(crate) statuses: [[u64; ORIGIN_STATUSES.len()]; METHODS.len()],
    /// The statistics of each origin that has received requests, sorted by address.
    pub(crate) origins: Vec<OriginStats>,
}

impl Default for ServedCounters {
    fn default() -> Self {
        Self {
            statuses: zeros(),
            routes: zeros(),
            warm_hits: AtomicU64::new(0),
            warm_hit_bytes: AtomicU64::new(0),
        }
    }
}

impl<N: Default> Default for RouteCounts<N> {
    fn default() -> Self {
        Self { requests: zeros(), sent_bytes: zeros(), reasons: zeros() }
    }
}

impl ServedCounters {
    pub(crate) fn count_request(
        &self,
        RouteOutcome { route, served: result, reason }: RouteOutcome,
    ) {
        let counters = &self.routes[slot_of(route)];
        bump(&counters.requests[result as usize], 1);
        if let Some(reason) = reason {
            bump(&counters.reasons[reason as usize], 1);
        }
    }

    /// Counts a request if `status` is in [`ORIGIN_STATUSES`]. `method_index` is an index into [`METHODS`].
    pub(crate) fn count_status(&self, method_index: usize, status: u16) {
        if let Some(index) =
            ORIGIN_STATUSES.iter().position(|tracked_status| *tracked_status == status)
        {
            bump(&self.statuses[method_index][index], 1);
        }
    }

    pub(crate) fn count_sent(
        &self,
        RouteOutcome { route, served: result, .. }: RouteOutcome,
        bytes: u64,
    ) {
        bump(&self.routes[slot_of(route)].sent_bytes[result as usize], bytes);
    }

    pub(crate) fn count_warm_hit(&self, bytes: u64) {
        bump(&self.warm_hits, 1);
        bump(&self.warm_hit_bytes, bytes);
    }

    pub(crate) fn add_to(&self, stats: &mut ServedStats) {
        stats.warm_hits += self.warm_hits.load(Ordering::Relaxed);
        stats.warm_hit_bytes += self.warm_hit_bytes.load(Ordering::Relaxed);
        stats.routes.resize_with(ROUTE_SLOTS, RouteCounts::default);
        for (sums, counters) in stats.routes.iter_mut().zip(&self.routes) {
            counters.add_to(sums);
            counters.add_to(&mut stats.total);
        }
        for (sums, counters) in stats.statuses.iter_mut().zip(&self.statuses) {
            add(sums, counters);
        }
    }
}

impl RouteCounts<AtomicU64> {
    fn add_to(&self, sums: &mut RouteCounts) {
        add(&mut sums.requests, &self.requests);
        add(&mut sums.sent_bytes, &self.sent_bytes);
        add(&mut sums.reasons, &self.reasons);
    }
}

impl ServedStats {
    /// Returns the counters for `route`, and the ID that they are recorded under. That ID is [`RouteId::OTHER`] for routes beyond
    /// [`MAX_ROUTES`], which share one set of counters.
    pub(crate) fn for_route(&self, route: RouteId) -> (RouteId, RouteCounts) {
        let counter_id = if route.0 < MAX_ROUTES { route } else { RouteId::OTHER };
        (counter_id, self.routes.get(slot_of(route)).cloned().unwrap_or_default())
    }
}

fn slot_of(route: RouteId) -> usize {
    if route.0 < MAX_ROUTES { route.0 as usize } else { ROUTE_SLOTS - 1 }
}

/// An array of default values. Arrays implement `Default` only up to 32 items.
fn zeros<T: Default, const LEN: usize>() -> [T; LEN] {
    std::array::from_fn(|_| T::default())
}

fn add(sums: &mut [u64], counters: &[AtomicU64]) {
    for (sum, counter) in sums.iter_mut().zip(counters) {
        *sum += counter.load(Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_bytes_are_added_up_over_threads_and_routes() {
        let threads: Vec<_> = (0..2).map(|_| ServedCounters::default()).collect();
        let hit = RouteOutcome { route: RouteId(0), served: ProxyCacheOutcome::Hit, reason: None };
        for thread in &threads {
            thread.count_request(hit);
            thread.count_sent(hit, 10);
        }
        for route in [RouteId(MAX_ROUTES - 1), RouteId(MAX_ROUTES), RouteId::OTHER] {
            let reason = Some(Reason::ALL[1]);
            threads[0].count_request(RouteOutcome {
                route,
                served: ProxyCacheOutcome::Failed,
                reason,
            });
        }
        let mut stats = ServedStats::default();
        for thread in &threads {
            thread.add_to(&mut stats);
        }
        assert_eq!(stats.total.requests, [2, 0, 0, 0, 0, 0, 3]);
        assert_eq!(stats.total.sent_bytes, [20, 0, 0, 0, 0, 0, 0]);
        assert_eq!((stats.total.reasons[1], stats.total.reasons.iter().sum::<u64>()), (3, 3));
        let of = |route| {
            (stats.for_route(route).0, stats.for_route(route).1.requests.iter().sum::<u64>())
        };
        assert_eq!(of(RouteId(0)), (RouteId(0), 2));
        assert_eq!(of(RouteId(MAX_ROUTES - 1)), (RouteId(MAX_ROUTES - 1), 1));
        assert_eq!(of(RouteId(MAX_ROUTES + 7)), (RouteId::OTHER, 2));
    }
}
