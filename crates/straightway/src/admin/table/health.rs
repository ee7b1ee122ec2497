//! The health status as statistics.
use super::stat::{self, Kind, Stat};
use crate::admin::health::{self, Health};
use crate::state::NodeState;

/// Statistics of the node's health, under `health` in `/api/stats`.
pub(in crate::admin) const HEALTH_STATS: &[Stat<Health>] = stats! {
    Gauge status "" "Health status: 0 is `ok`, 1 `degraded`, 2 `failing`." |health| health.status() as u64;
};

/// The metric that counts the node's health problems, labelled by kind.
pub(in crate::admin) const REASONS_STAT: Stat<u64> = Stat {
    name: "reasons",
    unit: "",
    kind: Kind::Gauge,
    help: "Reasons for the health status, by kind. `/api/stats` lists them.",
    read: |count| *count,
};

/// Counts the node's health problems by kind.
pub(in crate::admin) fn count_reasons(
    health: &Health,
) -> [(String, u64); health::ReasonKind::ALL.len()] {
    health::ReasonKind::ALL.map(|(kind, name)| {
        let count = health.reasons.iter().filter(|reason| reason.kind == kind).count();
        (name.to_owned(), count as u64)
    })
}

/// Appends the health statistics to the Markdown table of the documentation.
pub(super) fn write_doc_rows(out: &mut String) {
    stat::write_rows(out, "health", "health", HEALTH_STATS);
    stat::write_rows(out, "health", "health", &[REASONS_STAT]);
}

/// Returns a variable that gives other programs an outgoing proxy, if it is set and no route has one.
pub(super) fn ignored_proxy_variable(node: &NodeState) -> Option<&'static str> {
    if node.proxy()?.routes.load().iter().any(|route| route.settings.proxy.is_some()) {
        return None;
    }
    ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]
        .into_iter()
        .find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

/// Returns the input [`HealthInputs::rule_gaps`](health::HealthInputs::rule_gaps).
pub(super) fn rule_gaps(node: &NodeState) -> Vec<(String, String)> {
    let mut gaps = Vec::new();
    for route in node.proxy().map(|proxy| proxy.routes.load()).iter().flat_map(|it| it.iter()) {
        gaps.extend(route.gaps_of_rules().into_iter().map(|gap| (route.name().to_string(), gap)));
    }
    gaps
}
