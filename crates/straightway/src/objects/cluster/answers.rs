//! Answers cluster members' listing, count and disk usage queries (see `questions.rs`) from this node's cache.
use std::iter::successors;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use straightway_cluster::net::MAX_CALL_BYTES;
use straightway_proxy::Proxy;
use straightway_proxy::usage::{CacheUsage, MAX_ROWS};

use super::held;
use super::questions::MemberQuery;
use crate::objects::ObjectError;
use crate::objects::usage::{SurveyScope, survey};
use crate::storage::Storage;

/// Handles a cluster member's request. Returns the JSON response or an error message. `origins` is `None` on a node without routes.
pub(super) async fn handle(
    request: MemberQuery,
    storage: Storage,
    origins: Option<Arc<Proxy>>,
) -> Result<Bytes, String> {
    let to_message = |error: ObjectError| error.to_string();
    match request {
        MemberQuery::List { prefix, after, until, limit } => {
            let page =
                held::list_page(&storage, &prefix, after.as_deref(), until.as_deref(), limit);
            encode(&page.await.map_err(to_message)?)
        }
        MemberQuery::Count { covered: scope, cursor } => {
            encode(&scope.next_batch(&storage, cursor).await.map_err(to_message)?)
        }
        MemberQuery::Usage { prefix, host } => {
            let routes = origins.map_or_default(|proxy| proxy.routes.load_full());
            encode_to_fit(survey(storage, routes, (prefix, host), SurveyScope::Responses).await?)
        }
    }
}

/// Encodes a disk usage report as JSON, dropping its smallest entries until it fits into one cluster message.
fn encode_to_fit(mut survey: CacheUsage) -> Result<Bytes, String> {
    for max_rows in successors(Some(MAX_ROWS), |max_rows| (*max_rows > 0).then(|| max_rows * 3 / 4))
    {
        survey.retain_largest(max_rows);
        let json = encode(&survey)?;
        if json.len() <= MAX_CALL_BYTES {
            return Ok(json);
        }
    }
    Err("it has too many routes for one answer".to_owned())
}

fn encode(response: &impl Serialize) -> Result<Bytes, String> {
    serde_json::to_vec(response).map(Bytes::from).map_err(|error| error.to_string())
}
