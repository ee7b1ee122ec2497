//! `/api/du?prefix=&host=&limit=`: what takes the space, by route and by the next segment of the path.
use std::time::Duration;

use serde::Serialize;
use straightway_proxy::usage::{MAX_ROWS, UsageReport};

use super::artifacts;
use super::query::{parameters, parse_number, unknown_parameter};
use crate::artifacts::lookup::parse_name_unless_key;
use crate::http::problem::Problem;
use crate::objects::cluster::questions::MissingMember;
use crate::objects::cluster::usage::collect_surveys;
use crate::objects::usage::{SurveyScope, survey};
use crate::state::NodeState;

/// Number of rows in a response if the request has no `limit`.
const DEFAULT_LIMIT: usize = 50;
/// Timeout for measuring the disk usage, including the wait for earlier requests to finish.
const USAGE_TIMEOUT: Duration = Duration::from_mins(1);

/// The response to `/api/du`.
#[derive(Debug, Serialize)]
pub(super) struct DiskUsageResponse {
    #[serde(flatten)]
    usage: UsageReport,
    /// The cluster members that did not report their usage, so their cached responses are not counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_members: Vec<MissingMember>,
}

/// Handles `/api/du` with the given query string.
pub(super) async fn answer(node: &NodeState, query: &str) -> Result<DiskUsageResponse, Problem> {
    let (prefix_and_host, limit) = parse(query)?;
    if let Some(name) = parse_name_unless_key(node, &prefix_and_host.0, true).await? {
        let (usage, missing_members) = artifacts::usage(node, name, limit).await?;
        return Ok(DiskUsageResponse { usage, missing_members });
    }
    let run_survey = async {
        if let Some(cluster) = node.cluster() {
            return collect_surveys(cluster, prefix_and_host).await;
        }
        let routes = node.proxy().map_or_default(|proxy| proxy.routes.load_full());
        let report =
            survey(node.storage.clone(), routes, prefix_and_host, SurveyScope::All).await?;
        Ok((vec![report], Vec::new()))
    };
    let survey_result = tokio::time::timeout(USAGE_TIMEOUT, run_survey).await.map_err(|_| {
        Problem::busy("counting the objects takes too long; try a longer prefix, or check the disk")
    })?;
    let (surveys, missing_members) = survey_result.map_err(Problem::busy)?;
    Ok(DiskUsageResponse { usage: UsageReport::of(&surveys, limit), missing_members })
}

/// Parses the query into `((prefix, host), limit)`.
fn parse(query: &str) -> Result<((String, String), usize), Problem> {
    let mut prefix = String::new();
    let mut host = String::new();
    let mut limit = DEFAULT_LIMIT;
    for parameter in parameters(query) {
        match parameter? {
            ("prefix", value) => prefix = value,
            ("host", value) => host = value,
            (name @ "limit", value) => limit = parse_number(name, &value)?,
            (name, _) => return Err(unknown_parameter(name, "prefix, host and limit")),
        }
    }
    Ok(((prefix, host), limit.clamp(1, MAX_ROWS)))
}
