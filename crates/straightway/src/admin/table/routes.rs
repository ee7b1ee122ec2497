//! Statistics of routed requests and of their origins.
use serde_json::{Map, Value};

use super::by_route::{self, NamedRouteStats};
use super::stat::{self, Kind, Stat, counts_json, group_json};
use crate::counters::{
    ORIGIN_LATENCY_BOUNDS_US, OriginFault, OriginStats, RouteCounts, ServedStats, quantile,
};
use crate::served::ProxyCacheOutcome;
use crate::state::NodeState;

/// Statistics of a node's routes at one moment.
#[derive(Debug)]
pub(in crate::admin) struct RoutingStats {
    /// How many routes the node has.
    pub(in crate::admin) route_count: usize,
    pub(in crate::admin) wrong_digests: u64,
    pub(in crate::admin) hashed_bytes: u64,
    pub(in crate::admin) background_tasks: usize,
    pub(in crate::admin) served: ServedStats,
    pub(in crate::admin) by_route: Vec<NamedRouteStats>,
}

/// The number of requests and the number of bytes sent for one cache result, such as hit or miss.
pub(in crate::admin) type ResultCounts = (u64, u64);

/// Statistics of all routes together, under `routes` in `/api/stats`.
pub(in crate::admin) const ROUTING_STATS: &[Stat<RoutingStats>] = stats! {
    Gauge configured "" "Routes that the node has." |stats| stats.route_count as u64;
    Counter wrong_digests "" "Files of mirrors that did not have the digest that their origin promised, and were discarded." |stats| stats.wrong_digests;
    Counter hashed_bytes "bytes" "Bytes of mirrors' files that were hashed and compared with their digests." |stats| stats.hashed_bytes;
    Gauge background_tasks "" "Requests to origins that no client waits for, such as revalidations and the lists that mirrors fetch." |stats| stats.background_tasks as u64;
};

/// Statistics per cache result, such as hit or miss, under `routes.STATISTIC.RESULT` in `/api/stats`.
pub(in crate::admin) const RESULT_STATS: &[Stat<ResultCounts>] = stats! {
    Counter requests "" "Requests behind routes, by result: `hit`, `stale`, `revalidated`, `miss`, `joined` (answered by the request of another client), `bypass` (not cacheable) or `failed` (no origin answered)." |(requests, _)| *requests;
    Counter sent_bytes "bytes" "Bytes sent to their clients, headers included, by result." |(_, bytes)| *bytes;
};

/// Statistics per reason why a request was not a cache hit, under `routes.STATISTIC.REASON` in `/api/stats`.
pub(in crate::admin) const REASON_STATS: &[Stat<u64>] = stats! {
    Counter reasons "" "Responses behind routes that were no fresh hits, by the reason that `Cache-Status` names." |count| *count;
};

/// Statistics of one origin, under `routes.origins.ADDRESS` in `/api/stats`. About 30 origins are counted separately, and the rest together
/// as `other`.
pub(in crate::admin) const ORIGIN_STATS: &[Stat<OriginStats>] = stats! {
    Counter requests "" "Requests to the origin, including those that got no response." |stats| stats.requests;
    Counter received_bytes "bytes" "Body bytes of its responses." |stats| stats.received_bytes;
    Gauge failing "" "Whether its latest requests have failed; `true` or `false` in JSON." |stats| u64::from(stats.outage.is_some());
    Gauge quota_wait_seconds "seconds" "Time until the origin renews a used-up quota, or 0." |stats| stats.quota_wait_secs;
    Gauge credentials_refused "" "1 if the origin refuses the `credentials_file` of a route." |stats| u64::from(stats.refuses_credentials);
};

/// Errors of one origin, by kind.
pub(in crate::admin) const ORIGIN_ERROR_STATS: &[Stat<u64>] = stats! {
    Counter errors "" "Errors of the origin, by kind: `unreachable`, `timed_out`, `broken` (the response broke off or is malformed) or `5xx`." |count| *count;
};

impl RoutingStats {
    pub(super) fn capture(node: &NodeState) -> Self {
        let served = node.served_stats();
        let proxy = node.proxy();
        let by_route = proxy.map(|proxy| by_route::collect_stats(&proxy.routes.load(), &served));
        Self {
            route_count: node.route_count(),
            wrong_digests: proxy.map_or(0, |proxy| proxy.digest_mismatches()),
            hashed_bytes: proxy.map_or(0, |proxy| proxy.hashed_bytes()),
            background_tasks: proxy.map_or(0, |proxy| proxy.background_tasks()),
            served,
            by_route: by_route.unwrap_or_default(),
        }
    }

    /// The counts of all routes together.
    pub(in crate::admin) fn total(&self) -> &RouteCounts {
        &self.served.total
    }

    /// Returns the request count and the bytes sent for each cache result, such as `hit` or `miss`.
    pub(in crate::admin) fn results(&self) -> Vec<(String, ResultCounts)> {
        let RouteCounts { requests, sent_bytes, .. } = self.total();
        let counts = requests.iter().copied().zip(sent_bytes.iter().copied());
        ProxyCacheOutcome::ALL
            .into_iter()
            .map(|result| result.name().to_owned())
            .zip(counts)
            .collect()
    }

    /// Builds the `routes` section of `/api/stats`.
    pub(super) fn to_json(&self) -> Value {
        let mut document = group_json(ROUTING_STATS, self);
        let results = self.results();
        for stat in RESULT_STATS {
            let by_result =
                results.iter().map(|(name, result)| (name.clone(), (stat.read)(result)));
            document.insert(stat.name.into(), by_result.collect());
        }
        document
            .insert("reasons".into(), counts_json(&by_route::counts_by_reason(&self.served.total)));
        let by_route = self.by_route.iter().map(|route| (route.name.to_string(), route.to_json()));
        document.insert("by_route".into(), by_route.collect());
        let origins = self.served.origins.iter();
        let origins: Map<String, Value> =
            origins.map(|stats| (stats.origin.clone(), origin_json(stats))).collect();
        document.insert("origins".into(), origins.into());
        document.into()
    }
}

/// The statistics of one origin as JSON.
pub(in crate::admin) fn origin_json(stats: &OriginStats) -> Value {
    let mut document = group_json(ORIGIN_STATS, stats);
    document.insert("failing".into(), stats.outage.is_some().into());
    document.insert("errors".into(), counts_json(&errors_by_kind(stats)));
    for (name, thousandths) in [("latency_p50_us", 500), ("latency_p99_us", 990)] {
        document.insert(
            name.into(),
            quantile(&ORIGIN_LATENCY_BOUNDS_US, &stats.latency, thousandths).into(),
        );
    }
    document.into()
}

/// The errors of an origin, by kind.
pub(in crate::admin) fn errors_by_kind(stats: &OriginStats) -> Vec<(&'static str, u64)> {
    OriginFault::ALL.into_iter().map(OriginFault::name).zip(stats.faults).collect()
}

/// Appends the statistics of routes and origins to the Markdown table of the documentation.
pub(super) fn write_doc_rows(out: &mut String) {
    stat::write_rows(out, "route", "routes", ROUTING_STATS);
    stat::write_labelled_rows(out, "route", "routes", "RESULT", RESULT_STATS);
    stat::write_labelled_rows(out, "route", "routes", "REASON", REASON_STATS);
    by_route::write_doc_rows(out);
    stat::write_rows(out, "origin", "routes.origins.ORIGIN", ORIGIN_STATS);
    stat::write_labelled_rows(out, "origin", "routes.origins.ORIGIN", "KIND", ORIGIN_ERROR_STATS);
}
