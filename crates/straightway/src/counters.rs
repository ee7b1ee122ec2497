//! Counters of the data listeners. Each network thread has its own, so that two cores never write to the same cache line. Readers
//! add them up.
mod names;
mod quantile;
mod served;

use std::sync::atomic::{AtomicU64, Ordering};

use http::{Method, StatusCode};

pub use self::names::{METHODS, STATUSES};
pub(crate) use self::quantile::quantile;
use self::served::ServedCounters;
pub(crate) use self::served::{ORIGIN_STATUSES, RouteCounts, ServedStats};
use crate::served::RouteOutcome;
use crate::top::HottestUrls;
pub(crate) use straightway_proxy::{ORIGIN_LATENCY_BOUNDS_US, OriginFault, OriginStats, bump};

/// Upper bounds of the latency histogram's buckets, in seconds. One more bucket counts slower requests.
pub const LATENCY_BOUNDS: [f64; 14] = [
    50e-6, 100e-6, 250e-6, 500e-6, 1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 100e-3, 500e-3, 1.0, 5.0, 30.0,
];

pub(crate) const LATENCY_BOUNDS_NS: [u64; 14] = [
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    100_000_000,
    500_000_000,
    1_000_000_000,
    5_000_000_000,
    30_000_000_000,
];

/// Returns the upper bound, in microseconds, of the histogram bucket that contains a quantile. The quantile is given in thousandths (990
/// for p99). Returns one minute for the unbounded last bucket, and 0 for an empty histogram.
pub(crate) fn latency_quantile_us(
    buckets: &[u64; LATENCY_BOUNDS.len() + 1],
    thousandths: u64,
) -> u64 {
    let total: u64 = buckets.iter().sum();
    let rank = (total * thousandths).div_ceil(1000).max(1);
    let mut cumulative_count = 0;
    let bucket = buckets.iter().position(|count| {
        cumulative_count += count;
        cumulative_count >= rank
    });
    let bound_us = |bucket| LATENCY_BOUNDS_NS.get(bucket).map_or(60_000_000, |ns| ns / 1000);
    bucket.map_or(0, bound_us)
}

/// Why the node ended a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DisconnectReason {
    /// No request arrived within the idle timeout.
    Idle,
    /// The request headers did not arrive in time.
    Header,
    /// A transfer made no progress.
    Stalled,
    /// The cache reclaimed the disk space of the object being sent, or found the object damaged.
    Revoked,
}

/// The counters of one network thread, which only this thread writes. The alignment keeps them on their own pair of cache lines.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct ThreadCounters {
    requests: [[AtomicU64; STATUSES.len()]; METHODS.len()],
    latency_buckets: [AtomicU64; LATENCY_BOUNDS.len() + 1],
    latency_sum_ns: AtomicU64,
    pub(crate) connections_accepted: AtomicU64,
    pub(crate) connections_closed: AtomicU64,
    disconnects: [AtomicU64; 4],
    pub(crate) flattened_bytes: AtomicU64,
    pub(crate) mapped_bytes_refused: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) aborted_responses: AtomicU64,
    pub(crate) tls_failures: AtomicU64,
    pub(crate) top_urls: HottestUrls,
    /// Counters for proxied requests, by route, cache result and status.
    served: ServedCounters,
}

impl ThreadCounters {
    pub(crate) fn count_request(&self, method: &Method, status: StatusCode) {
        let method = match *method {
            Method::GET => 0,
            Method::HEAD => 1,
            Method::PUT => 2,
            Method::DELETE => 3,
            _ if method.as_str() == "PURGE" => 4,
            _ => 5,
        };
        let status = status.as_u16();
        let tracked_status = STATUSES.iter().position(|tracked_status| *tracked_status == status);
        if tracked_status.is_none() {
            self.served.count_status(method, status);
        }
        bump(&self.requests[method][tracked_status.unwrap_or(STATUSES.len() - 1)], 1);
    }

    pub(crate) fn count_latency(&self, ns: u64) {
        let bucket = LATENCY_BOUNDS_NS.partition_point(|bound| *bound < ns);
        bump(&self.latency_buckets[bucket], 1);
        bump(&self.latency_sum_ns, ns);
    }

    pub(crate) fn count_disconnect(&self, reason: DisconnectReason) {
        bump(&self.disconnects[reason as usize], 1);
    }

    /// Counts a proxied request under its route and its cache result, such as hit or miss.
    pub(crate) fn count_served(&self, outcome: RouteOutcome) {
        self.served.count_request(outcome);
    }

    /// Counts the `bytes` sent in response to a proxied request, under its route and cache result.
    pub(crate) fn count_served_bytes(&self, outcome: RouteOutcome, bytes: u64) {
        self.served.count_sent(outcome, bytes);
    }

    /// Counts a response of `bytes` that the command `warm` got from the cache.
    pub(crate) fn count_warm_hit(&self, bytes: u64) {
        self.served.count_warm_hit(bytes);
    }

    /// Adds this thread's counters for proxied requests to `total`.
    pub(crate) fn add_served_to(&self, total: &mut ServedStats) {
        self.served.add_to(total);
    }

    pub(crate) fn add_to(&self, total: &mut HttpStats) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        for (sums, counters) in total.requests.iter_mut().zip(&self.requests) {
            for (sum, counter) in sums.iter_mut().zip(counters) {
                *sum += read(counter);
            }
        }
        for (sum, counter) in total.latency.iter_mut().zip(&self.latency_buckets) {
            *sum += read(counter);
        }
        total.latency_sum_ns += read(&self.latency_sum_ns);
        // Read `connections_closed` before `connections_accepted`. In the other order, a connection that opens and closes between the two
        // reads could make the number of open connections negative.
        total.connections_closed += read(&self.connections_closed);
        total.connections_accepted += read(&self.connections_accepted);
        let [idle, header, stalled, revoked] = &self.disconnects;
        total.cut_idle += read(idle);
        total.cut_header += read(header);
        total.cut_stalled += read(stalled);
        total.cut_revoked += read(revoked);
        total.flattened_bytes += read(&self.flattened_bytes);
        total.mapped_bytes_refused += read(&self.mapped_bytes_refused);
        total.received_bytes += read(&self.received_bytes);
        total.sent_bytes += read(&self.sent_bytes);
        total.aborted_responses += read(&self.aborted_responses);
        total.tls_failures += read(&self.tls_failures);
    }
}

/// The data listeners' counters at one moment.
#[derive(Debug, Clone, Default)]
pub struct HttpStats {
    /// Requests by method ([`METHODS`]) and status ([`STATUSES`]).
    pub requests: [[u64; STATUSES.len()]; METHODS.len()],
    /// The response latency histogram: one bucket for each of [`LATENCY_BOUNDS`], and one for slower responses.
    pub latency: [u64; LATENCY_BOUNDS.len() + 1],
    /// Sum of all response latencies, in nanoseconds.
    pub latency_sum_ns: u64,
    /// Connections accepted.
    pub connections_accepted: u64,
    /// Connections ended.
    pub connections_closed: u64,
    /// Connections and tunnels that were closed because they were idle.
    pub cut_idle: u64,
    /// Connections closed because the headers of a request took too long.
    pub cut_header: u64,
    /// Connections closed because a transfer made no progress.
    pub cut_stalled: u64,
    /// Connections closed because the cache reclaimed the space of the object being sent, or found the object damaged.
    pub cut_revoked: u64,
    /// Body bytes that hyper copied from the memory-mapped cache file into its header buffer, defeating zero-copy. Must stay 0.
    pub flattened_bytes: u64,
    /// Bytes of the memory-mapped cache file that were wrongly passed to the TLS layer, which rejects them. Must stay 0.
    pub mapped_bytes_refused: u64,
    /// Body bytes received in PUT requests.
    pub received_bytes: u64,
    /// Bytes handed to sockets, headers included.
    pub sent_bytes: u64,
    /// Responses that ended before their last byte.
    pub aborted_responses: u64,
    /// TLS handshakes that failed.
    pub tls_failures: u64,
}

impl HttpStats {
    /// Requests of all methods and statuses.
    pub fn requests_total(&self) -> u64 {
        self.requests.iter().flatten().sum()
    }

    /// Connections that are open.
    pub fn connections_open(&self) -> u64 {
        self.connections_accepted.saturating_sub(self.connections_closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_say_the_same_in_both_units() {
        for (seconds, ns) in LATENCY_BOUNDS.into_iter().zip(LATENCY_BOUNDS_NS) {
            assert!((seconds * 1e9 - ns as f64).abs() < 1.0, "{seconds} s and {ns} ns");
        }
    }

    #[test]
    fn a_request_lands_in_one_cell_and_one_bucket() {
        let shard = ThreadCounters::default();
        shard.count_request(&Method::PUT, StatusCode::CREATED);
        shard.count_request(&Method::PATCH, StatusCode::IM_A_TEAPOT);
        shard.count_request(&Method::GET, StatusCode::BAD_GATEWAY);
        shard.count_latency(50_000);
        shard.count_latency(u64::MAX / 2);
        let mut total = HttpStats::default();
        shard.add_to(&mut total);
        assert_eq!(total.requests[2][1], 1);
        assert_eq!(total.requests[5][STATUSES.len() - 1], 1);
        assert_eq!(total.requests[0][STATUSES.len() - 1], 1);
        assert_eq!(total.requests_total(), 3);
        assert_eq!((total.latency[0], total.latency[LATENCY_BOUNDS.len()]), (1, 1));
    }

    #[test]
    fn quantiles_are_the_bounds_of_their_buckets() {
        let mut latency = [0; LATENCY_BOUNDS.len() + 1];
        assert_eq!(latency_quantile_us(&latency, 500), 0);
        latency[0] = 98;
        latency[2] = 1;
        latency[14] = 1;
        let quantile_us = |thousandths| latency_quantile_us(&latency, thousandths);
        assert_eq!((quantile_us(500), quantile_us(990)), (50, 250));
        assert_eq!(quantile_us(1000), 60_000_000);
    }
}
