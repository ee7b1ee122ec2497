//! Statistics of each route, under its name.
use std::sync::Arc;

use serde_json::{Value, json};
use straightway_proxy::{Reason, RouteId, Routes};

use super::stat::{self, Kind, Stat, counts_json};
use crate::counters::{RouteCounts, ServedStats};
use crate::served::ProxyCacheOutcome;

/// The `(label value, count)` pairs of one metric.
type LabelledCounts = Vec<(&'static str, u64)>;

/// A snapshot of the statistics for one route name. Routes that share a name are counted together.
#[derive(Debug)]
pub(in crate::admin) struct NamedRouteStats {
    id: RouteId,
    pub(in crate::admin) name: Arc<str>,
    is_mirror: bool,
    is_offline: bool,
    /// The addresses of these routes' origins, spelled as in the per-origin statistics.
    origins: Vec<String>,
    pub(in crate::admin) counts: RouteCounts,
}

/// A per-route counter that is broken down by a second label, such as the cache result.
pub(in crate::admin) struct RouteMetric {
    pub(in crate::admin) stats: &'static [Stat<u64>],
    pub(in crate::admin) label: &'static str,
    pub(in crate::admin) read: fn(&RouteCounts) -> LabelledCounts,
}

/// The per-route counters, under `routes.by_route.NAME` in `/api/stats`.
pub(in crate::admin) const ROUTE_METRICS: [RouteMetric; 3] = [
    RouteMetric {
        stats: stats! { Counter requests "" "Requests behind one route, by result." |count| *count; },
        label: "result",
        read: |counts| {
            ProxyCacheOutcome::ALL
                .map(ProxyCacheOutcome::name)
                .into_iter()
                .zip(counts.requests)
                .collect()
        },
    },
    RouteMetric {
        stats: stats! { Counter sent_bytes "bytes" "Bytes sent to its clients, headers included, by result." |count| *count; },
        label: "result",
        read: |counts| {
            ProxyCacheOutcome::ALL
                .map(ProxyCacheOutcome::name)
                .into_iter()
                .zip(counts.sent_bytes)
                .collect()
        },
    },
    RouteMetric {
        stats: stats! { Counter reasons "" "Its responses that were no fresh hits, by reason." |count| *count; },
        label: "reason",
        read: counts_by_reason,
    },
];

/// Collects the statistics of the routes that have an origin, with one entry per route name. Routes without counters of their own share a
/// single entry.
pub(in crate::admin) fn collect_stats(
    routes: &Routes,
    served_stats: &ServedStats,
) -> Vec<NamedRouteStats> {
    let mut named_routes: Vec<NamedRouteStats> = Vec::new();
    for route in routes.iter().filter(|route| !route.settings.origins.is_empty()) {
        let (id, counts) = served_stats.for_route(route.id());
        let index =
            named_routes.iter().position(|entry| entry.id == id).unwrap_or(named_routes.len());
        if index == named_routes.len() {
            let is_mirror = route.settings.mirror.is_some() && id != RouteId::OTHER;
            let name = routes.name_of(id);
            let is_offline = route.settings.offline;
            named_routes.push(NamedRouteStats {
                id,
                name,
                is_mirror,
                is_offline,
                origins: Vec::new(),
                counts,
            });
        }
        for origin in &route.settings.origins {
            let origin = origin.name_in_statistics();
            if !named_routes[index].origins.contains(&origin) {
                named_routes[index].origins.push(origin);
            }
        }
    }
    named_routes
}

impl NamedRouteStats {
    pub(super) fn to_json(&self) -> Value {
        let kind = if self.is_mirror { "mirror" } else { "route" };
        let mut document =
            json!({ "kind": kind, "offline": self.is_offline, "origins": self.origins });
        for RouteMetric { stats, read, .. } in ROUTE_METRICS {
            for stat in stats {
                document[stat.name] = counts_json(&read(&self.counts));
            }
        }
        document
    }
}

/// Counts of the responses that were not fresh cache hits, by reason.
pub(in crate::admin) fn counts_by_reason(counts: &RouteCounts) -> LabelledCounts {
    Reason::ALL.map(Reason::name).into_iter().zip(counts.reasons).collect()
}

/// Appends the statistics of each route to the Markdown table of the documentation.
pub(super) fn write_doc_rows(out: &mut String) {
    for RouteMetric { stats, label, .. } in ROUTE_METRICS {
        stat::write_labelled_rows(
            out,
            "by_route",
            "routes.by_route.ROUTE",
            &label.to_uppercase(),
            stats,
        );
    }
}
