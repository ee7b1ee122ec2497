//! `GET /api/changes?name=&exact=&limit=&clients=`: who has kept, imported, moved, removed or purged what.
use straightway_artifacts::history::{ChangeList, HistoryRequest};
use tokio::sync::Semaphore;

use super::query::{bad_request, parameters, parse_number, unknown_parameter};
use crate::http::problem::Problem;
use crate::state::NodeState;

/// Number of entries in a response if the request has no `limit`.
const DEFAULT_LIMIT: usize = 50;
/// Limits how many requests hold a copy of the change history at once. The listener's connection limit bounds the number of waiting
/// requests.
static READER_PERMITS: Semaphore = Semaphore::const_new(4);

pub(super) async fn answer(
    node: &NodeState,
    query: &str,
    shows_clients: bool,
) -> Result<ChangeList, Problem> {
    let mut request =
        HistoryRequest { limit: DEFAULT_LIMIT, shows_clients, ..HistoryRequest::default() };
    for parameter in parameters(query) {
        let (name, value) = parameter?;
        let parse_flag =
            || value.parse::<bool>().map_err(|_| bad_request(format!("{name} is true or false")));
        match name {
            "name" => value.trim().clone_into(&mut request.name),
            "exact" => request.is_exact = parse_flag()?,
            "limit" => request.limit = parse_number(name, &value)?,
            "clients" if parse_flag()? && !shows_clients => return Err(Problem::unauthorized()),
            "clients" => {}
            _ => return Err(unknown_parameter(name, "name, exact, limit and clients")),
        }
    }
    let _permit = READER_PERMITS.acquire().await;
    Ok(node.artifacts.history.history(request).await?)
}
