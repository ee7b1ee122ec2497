//! Snapshots of the per-origin and per-route counters. There can be many of these counters, so they are recorded less often than the node's
//! totals.
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::admin::table::by_route::{FAMILIES, RouteMetric};
use crate::admin::table::routes::{RoutingStats, origin_json};
use crate::counters::{OriginStats, RouteCounts};

/// The counters of each origin and route at one moment. The default describes a node that has just started.
#[derive(Debug, Default)]
pub(super) struct CounterRecord {
    pub(super) origins: Vec<OriginStats>,
    pub(super) routes: Vec<(Arc<str>, RouteCounts)>,
}

impl From<RoutingStats> for CounterRecord {
    fn from(routed: RoutingStats) -> Self {
        let routes = routed.by_route.into_iter().map(|route| (route.name, route.counts));
        Self { origins: routed.served.origins, routes: routes.collect() }
    }
}

impl CounterRecord {
    /// Returns the increase of each origin's counters since `before`. Omits origins that received no requests.
    pub(super) fn origins_since(&self, before: &Self) -> BTreeMap<String, Value> {
        let grown = self.origins.iter().map(|origin| {
            let earlier = before.origins.iter().find(|earlier| earlier.origin == origin.origin);
            earlier.map_or_else(|| origin.clone(), |earlier| origin.since(earlier))
        });
        let asked = grown.filter(|origin| origin.requests > 0);
        asked.map(|stats| (stats.origin.clone(), origin_json(&stats))).collect()
    }

    /// The increase of each route's counters since an earlier record. Counters that have not grown are left out.
    pub(super) fn routes_since(&self, before: &Self) -> BTreeMap<String, Value> {
        let none = RouteCounts::default();
        let grown = self.routes.iter().map(|(name, counts)| {
            let earlier = before.routes.iter().find(|(earlier, _)| earlier == name);
            (name.to_string(), increase_json(counts, earlier.map_or(&none, |(_, counts)| counts)))
        });
        grown.collect()
    }
}

fn increase_json(now: &RouteCounts, earlier: &RouteCounts) -> Value {
    let mut document = Map::new();
    for RouteMetric { stats, read, .. } in FAMILIES {
        let pairs = read(now).into_iter().zip(read(earlier));
        let grown = pairs.filter(|((_, now), (_, earlier))| now > earlier);
        let counts: Value =
            grown.map(|((label, now), (_, earlier))| (label, now - earlier)).collect();
        document.extend(stats.iter().map(|stat| (stat.name.to_owned(), counts.clone())));
    }
    document.into()
}
