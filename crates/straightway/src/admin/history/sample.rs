//! The growth of a node's counters between two moments.
use crate::admin::table::StatsSnapshot;
use crate::counters::{
    LATENCY_BOUNDS_NS, ORIGIN_LATENCY_BOUNDS_US, ORIGIN_STATUSES, OriginStats, STATUSES, quantile,
};
use crate::served::ProxyCacheOutcome;

/// A counter whose history is recorded: its name, and a function that reads it from a snapshot.
type Column = (&'static str, fn(&StatsSnapshot) -> u64);

/// The counters whose history is recorded. In a sample, they are followed by one request counter per cache result ([`ProxyCacheOutcome`]).
const COLUMNS: [Column; 16] = [
    ("requests", |now| now.http.requests_total()),
    ("server_errors", server_errors),
    ("sent_bytes", |now| now.http.sent_bytes),
    ("received_bytes", |now| now.http.received_bytes),
    ("hits", |now| now.cache.hits),
    ("misses", |now| now.cache.misses),
    ("evictions", |now| now.cache.evictions),
    ("bytes_served", |now| now.zero_copy.bytes_served),
    ("bytes_copied", |now| now.zero_copy.bytes_copied),
    ("route_bytes", |now| now.routes.total().sent_bytes.iter().sum()),
    ("route_cached_bytes", cached_bytes),
    ("warm_hits", |now| now.routes.served.warm_hits),
    ("warm_hit_bytes", |now| now.routes.served.warm_hit_bytes),
    ("origin_bytes", |now| sum_over_origins(now, |origin| origin.received_bytes)),
    ("origin_requests", |now| sum_over_origins(now, |origin| origin.requests)),
    ("origin_errors", |now| sum_over_origins(now, |origin| origin.faults.iter().sum())),
];

const RESULT_COUNT: usize = ProxyCacheOutcome::ALL.len();
const LATENCY_OFFSET: usize = COLUMNS.len() + RESULT_COUNT;
const ORIGIN_LATENCY_OFFSET: usize = LATENCY_OFFSET + LATENCY_BOUNDS_NS.len() + 1;
const VALUE_COUNT: usize = ORIGIN_LATENCY_OFFSET + ORIGIN_LATENCY_BOUNDS_US.len() + 1;

fn server_errors(snapshot: &StatsSnapshot) -> u64 {
    let by_status =
        snapshot.http.requests.iter().flat_map(|counts| STATUSES.into_iter().zip(counts));
    let statuses = &snapshot.routes.served.statuses;
    let by_origin_status =
        statuses.iter().flat_map(|counts| ORIGIN_STATUSES.into_iter().zip(counts));
    by_status
        .chain(by_origin_status)
        .filter(|(status, _)| *status >= 500)
        .map(|(_, count)| count)
        .sum()
}

fn cached_bytes(snapshot: &StatsSnapshot) -> u64 {
    let bytes_by_result =
        ProxyCacheOutcome::ALL.into_iter().zip(snapshot.routes.total().sent_bytes);
    bytes_by_result
        .filter(|(cache_result, _)| cache_result.is_from_cache())
        .map(|(_, bytes)| bytes)
        .sum()
}

fn sum_over_origins(snapshot: &StatsSnapshot, read: fn(&OriginStats) -> u64) -> u64 {
    snapshot.routes.served.origins.iter().map(read).sum()
}

/// Counter values at one moment, or their increase between two moments. The array holds [`COLUMNS`], the requests per cache result, and the
/// latency histograms for responses and for origins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CounterValues([u64; VALUE_COUNT]);

impl Default for CounterValues {
    fn default() -> Self {
        Self([0; VALUE_COUNT])
    }
}

impl CounterValues {
    /// Reads the counter values from `snapshot`.
    pub(super) fn from_snapshot(snapshot: &StatsSnapshot) -> Self {
        let mut origin_latency = [0; ORIGIN_LATENCY_BOUNDS_US.len() + 1];
        for origin in &snapshot.routes.served.origins {
            for (sum, count) in origin_latency.iter_mut().zip(origin.latency) {
                *sum += count;
            }
        }
        let columns = COLUMNS.iter().map(|(_, read)| read(snapshot));
        let results = snapshot.routes.total().requests;
        let mut counters = Self::default();
        let values = columns.chain(results).chain(snapshot.http.latency).chain(origin_latency);
        for (counter, value) in counters.0.iter_mut().zip(values) {
            *counter = value;
        }
        counters
    }

    /// The increase of the counters since an earlier moment.
    pub(super) fn since(&self, earlier: &Self) -> Self {
        let mut increase = self.clone();
        for (counter, earlier_value) in increase.0.iter_mut().zip(&earlier.0) {
            *counter = counter.saturating_sub(*earlier_value);
        }
        increase
    }

    /// Adds each value of `other` to the corresponding value of `self`.
    pub(super) fn add(&mut self, other: &Self) {
        for (sum, value) in self.0.iter_mut().zip(&other.0) {
            *sum += value;
        }
    }

    /// Returns the values as `(name, value)` pairs, with each histogram reduced to quantiles.
    pub(super) fn named_values(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let names = COLUMNS
            .iter()
            .map(|(name, _)| *name)
            .chain(ProxyCacheOutcome::ALL.map(ProxyCacheOutcome::name));
        let latency = &self.0[LATENCY_OFFSET..ORIGIN_LATENCY_OFFSET];
        let origin_latency = &self.0[ORIGIN_LATENCY_OFFSET..];
        let quantiles = [
            ("latency_p50_us", quantile(&LATENCY_BOUNDS_NS, latency, 500) / 1000),
            ("latency_p99_us", quantile(&LATENCY_BOUNDS_NS, latency, 990) / 1000),
            ("origin_latency_p50_us", quantile(&ORIGIN_LATENCY_BOUNDS_US, origin_latency, 500)),
            ("origin_latency_p99_us", quantile(&ORIGIN_LATENCY_BOUNDS_US, origin_latency, 990)),
        ];
        names.zip(self.0).chain(quantiles)
    }
}

#[cfg(test)]
impl CounterValues {
    /// Creates test values in which only the requests are counted.
    pub(super) fn with_requests(requests: u64) -> Self {
        let mut counters = Self::default();
        counters.0[0] = requests;
        counters
    }
}
