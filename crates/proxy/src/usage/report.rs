//! [`UsageReport`], the disk usage report shown to users.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::survey::{CacheUsage, UsageAmount, UsageKind, UsageLabel, UsageRow};

/// The space used on a node or in a cluster, by key prefix and by route.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UsageReport {
    /// The total usage. It equals the sum of `rows` plus `rest`, and also the sum of `routes`.
    #[serde(flatten)]
    pub total: UsageAmount,
    /// The largest rows, in descending order of size.
    pub rows: Vec<UsageRow>,
    /// The total usage that `rows` does not cover, or `None` if `rows` is complete.
    pub rest: Option<UsageAmount>,
    /// The total for each route, in descending order of size.
    pub routes: Vec<RouteUsage>,
}

/// The total usage of one category: a route, the objects stored directly on the node, or the responses that match no route.
#[derive(Debug, Serialize, Deserialize)]
pub struct RouteUsage {
    /// The name of the route.
    pub route: Option<String>,
    /// The kind of the objects.
    pub kind: UsageKind,
    /// The bytes and the number of the objects.
    #[serde(flatten)]
    pub amount: UsageAmount,
}

impl UsageReport {
    /// Merges the usage data of several caches into one report with at most `max_rows` rows.
    pub fn of(surveys: &[CacheUsage], max_rows: usize) -> Self {
        let mut blob_labels: HashMap<u64, &UsageLabel> = HashMap::new();
        for survey in surveys {
            for (blob, _, label) in &survey.names {
                let Some(label) = survey.labels.get(*label) else { continue };
                blob_labels
                    .entry(*blob)
                    .and_modify(|first| *first = label.min(*first))
                    .or_insert(label);
            }
        }
        let mut rows: BTreeMap<&UsageLabel, UsageAmount> = BTreeMap::new();
        for survey in surveys {
            for row in &survey.rows {
                *rows.entry(&row.label).or_default() += row.amount;
            }
            for &(blob, bytes, objects, label) in &survey.blobs {
                if let Some(label) =
                    blob_labels.get(&blob).copied().or_else(|| survey.labels.get(label?))
                {
                    *rows.entry(label).or_default() += UsageAmount { bytes, objects };
                }
            }
        }
        let mut rows: Vec<_> = rows.into_iter().collect();
        rows.sort_by_key(|(_, amount)| Reverse(amount.bytes));
        let mut usage = Self::default();
        let mut routes: BTreeMap<UsageLabel, UsageAmount> = BTreeMap::new();
        for (label, amount) in rows {
            usage.total += amount;
            *routes.entry(label.catch_all()).or_default() += amount;
            if usage.rows.len() < max_rows && !label.prefix.is_empty() {
                usage.rows.push(UsageRow { label: label.clone(), amount });
            } else {
                *usage.rest.get_or_insert_default() += amount;
            }
        }
        let route = |(UsageLabel { route, kind, .. }, amount)| RouteUsage { route, kind, amount };
        usage.routes = routes.into_iter().map(route).collect();
        usage.routes.sort_by_key(|route| Reverse(route.amount.bytes));
        usage
    }
}
