//! Measures a cluster's disk usage: the uploaded objects in its catalogue, and the origin responses cached on all members.
use std::time::Duration;

use straightway_cluster::Cluster;
use straightway_proxy::Routes;
use straightway_proxy::usage::{CacheUsage, UsageCounter};

use super::list::skip_internal_keys;
use super::questions::{MemberQuery, MissingMember, query_all};
use crate::objects::usage::run_exclusively;

/// The timeout for a member's disk usage report.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of catalogue entries read per batch. Applying the Raft log is blocked during each batch.
const BATCH_ENTRIES: usize = 1000;

/// Collects disk usage reports for `prefix` from all members and the catalogue. Also returns the members that did not respond.
///
/// # Errors
/// A message for the operator.
pub(crate) async fn collect_surveys(
    cluster: &Cluster,
    (prefix, host): (String, String),
) -> Result<(Vec<CacheUsage>, Vec<MissingMember>), String> {
    let request = MemberQuery::Usage { prefix: prefix.clone(), host };
    let (mut surveys, missing_members) = query_all(cluster, &request, SURVEY_TIMEOUT).await;
    let cluster = cluster.clone();
    surveys.push(run_exclusively(move || Ok(survey_catalogue(&cluster, &prefix))).await?);
    Ok((surveys, missing_members))
}

/// Sums the sizes of the cluster's objects under `prefix`. Each object counts once, however many copies it has.
fn survey_catalogue(cluster: &Cluster, prefix: &str) -> CacheUsage {
    let routes = Routes::default();
    let mut counter = UsageCounter::new(&routes, prefix, "");
    for range in counter.prefixes_to_scan() {
        let mut page = cluster.catalogue().list(&range, skip_internal_keys(None), BATCH_ENTRIES);
        while let Some(last) = page.last() {
            for entry in &page {
                counter.add(&entry.key, entry.len, &[]);
            }
            page = cluster.catalogue().list(&range, Some(&last.key), BATCH_ENTRIES);
        }
    }
    counter.finish()
}
