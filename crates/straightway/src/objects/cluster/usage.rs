//! What takes the space of a cluster: the objects of its catalogue, and the responses in the caches of all members.
use std::time::Duration;

use straightway_cluster::Cluster;
use straightway_proxy::Routes;
use straightway_proxy::usage::{UsageCounter, UsageSurvey};

use super::list::of_clients;
use super::questions::{MemberQuestion, MissingMember, ask_all};
use crate::objects::usage::in_turn;

/// How long a member may take for its survey.
const PATIENCE: Duration = Duration::from_secs(30);
/// Entries of the catalogue that are read at a time. The cluster applies no command meanwhile.
const PAGE: usize = 1000;

/// The surveys of the objects below `prefix`, and the members that have sent none.
///
/// # Errors
/// A message for the operator.
pub(crate) async fn surveys(
    cluster: &Cluster,
    (prefix, host): (String, String),
) -> Result<(Vec<UsageSurvey>, Vec<MissingMember>), String> {
    let question = MemberQuestion::Usage { prefix: prefix.clone(), host };
    let (mut surveys, missing) = ask_all(cluster, &question, PATIENCE).await;
    let cluster = cluster.clone();
    surveys.push(in_turn(move || Ok(of_catalogue(&cluster, &prefix))).await?);
    Ok((surveys, missing))
}

/// Counts the body of each object once, however many copies it has.
fn of_catalogue(cluster: &Cluster, prefix: &str) -> UsageSurvey {
    let routes = Routes::default();
    let mut counting = UsageCounter::new(&routes, prefix, "");
    for range in counting.ranges() {
        let mut page = cluster.catalogue().list(&range, of_clients(None), PAGE);
        while let Some(last) = page.last() {
            for entry in &page {
                counting.add(&entry.key, entry.len, &[]);
            }
            page = cluster.catalogue().list(&range, Some(&last.key), PAGE);
        }
    }
    counting.finish()
}
