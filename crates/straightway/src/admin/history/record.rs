//! Snapshots of the per-origin and per-route counters. There can be many of these counters, so they are recorded less often than the node's
//! totals.
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::admin::table::by_route::{ROUTE_METRICS, RouteMetric};
use crate::admin::table::routes::{RoutingStats, origin_json};
use crate::counters::{OriginStats, RouteCounts};

/// The counters of each origin and route at one moment. The default describes a node that has just started.
#[derive(Debug, Default)]
pub(super) struct CounterRecord {
    pub(super) origins: Vec<OriginStats>,
    pub(super) routes: Vec<(Arc<str>, RouteCounts)>,
}

impl From<RoutingStats> for CounterRecord {
    fn from(routing_stats: RoutingStats) -> Self {
        let routes = routing_stats.by_route.into_iter().map(|route| (route.name, route.counts));
        Self { origins: routing_stats.served.origins, routes: routes.collect() }
    }
}

impl CounterRecord {
    /// Returns the increase of each origin's counters since `baseline`. Omits origins that received no requests.
    pub(super) fn origins_since(&self, baseline: &Self) -> BTreeMap<String, Value> {
        let increases = self.origins.iter().map(|origin| {
            let earlier = baseline.origins.iter().find(|earlier| earlier.origin == origin.origin);
            earlier.map_or_else(|| origin.clone(), |earlier| origin.since(earlier))
        });
        let active_origins = increases.filter(|origin| origin.requests > 0);
        active_origins.map(|stats| (stats.origin.clone(), origin_json(&stats))).collect()
    }

    /// The increase of each route's counters since an earlier record. Counters that have not grown are left out.
    pub(super) fn routes_since(&self, baseline: &Self) -> BTreeMap<String, Value> {
        let zero_counts = RouteCounts::default();
        let increases = self.routes.iter().map(|(name, counts)| {
            let earlier = baseline.routes.iter().find(|(earlier, _)| earlier == name);
            (
                name.to_string(),
                increase_json(counts, earlier.map_or(&zero_counts, |(_, counts)| counts)),
            )
        });
        increases.collect()
    }
}

fn increase_json(current: &RouteCounts, earlier: &RouteCounts) -> Value {
    let mut document = Map::new();
    for RouteMetric { stats, read, .. } in ROUTE_METRICS {
        let pairs = read(current).into_iter().zip(read(earlier));
        let increased_pairs = pairs.filter(|((_, current), (_, earlier))| current > earlier);
        let counts: Value = increased_pairs
            .map(|((label, current), (_, earlier))| (label, current - earlier))
            .collect();
        document.extend(stats.iter().map(|stat| (stat.name.to_owned(), counts.clone())));
    }
    document.into()
}
