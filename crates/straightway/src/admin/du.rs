//! `/api/du?prefix=&host=&limit=`: what takes the space, by route and by the next segment of the path.
use std::time::Duration;

use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use straightway_proxy::usage::{MAX_ROWS, Usage};

use crate::http::problem::Problem;
use crate::objects::cluster::questions::MissingMember;
use crate::objects::cluster::usage::surveys;
use crate::objects::usage::{Counted, survey};
use crate::state::NodeState;

/// Rows of an answer when the request does not say.
const DEFAULT_LIMIT: usize = 50;
/// Longest wait for earlier surveys and for the own one.
const PATIENCE: Duration = Duration::from_mins(1);

/// An answer.
#[derive(Debug, Serialize)]
pub(super) struct Answer {
    #[serde(flatten)]
    usage: Usage,
    /// The members whose responses are not counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_members: Vec<MissingMember>,
}

/// Answers a request with this query.
pub(super) async fn answer(node: &NodeState, query: &str) -> Result<Answer, Problem> {
    let (wanted, limit) = parse(query)?;
    let surveying = async {
        if let Some(cluster) = node.cluster() {
            return surveys(cluster, wanted).await;
        }
        let routes = node.proxied().map(|proxy| proxy.routes.load_full()).unwrap_or_default();
        let own = survey(node.storage.clone(), routes, wanted, Counted::All).await?;
        Ok((vec![own], Vec::new()))
    };
    let surveyed = tokio::time::timeout(PATIENCE, surveying).await.map_err(|_| {
        Problem::busy("counting the objects takes too long; try a longer prefix, or check the disk")
    })?;
    let (surveys, missing_members) = surveyed.map_err(Problem::busy)?;
    Ok(Answer { usage: Usage::of(&surveys, limit), missing_members })
}

/// The prefix with the host, and the limit.
fn parse(query: &str) -> Result<((String, String), usize), Problem> {
    let bad = |detail: String| Problem::new(StatusCode::BAD_REQUEST, detail);
    let (mut prefix, mut host, mut limit) = (String::new(), String::new(), DEFAULT_LIMIT);
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        // HTML forms encode a space as a plus sign.
        let value = value.replace('+', " ");
        let value = percent_decode_str(&value).decode_utf8();
        let value = value.map_err(|_| bad("a value is not UTF-8".into()))?.into_owned();
        match name {
            "prefix" => prefix = value,
            "host" => host = value,
            "limit" => limit = value.parse().map_err(|_| bad("limit is not a number".into()))?,
            _ => {
                return Err(bad(format!("{name:?} is not known here; use prefix, host and limit")));
            }
        }
    }
    Ok(((prefix, host), limit.clamp(1, MAX_ROWS)))
}
