//! `/api/catalogue`: per-name summaries and version details, which the dashboard's catalogue view needs in addition to `/api/artifacts`.
mod names;
mod version;

use http::{Method, Request, Response};
use hyper::body::Incoming;

use super::messages::{AdminBody, json_response};
use crate::http::problem::Problem;
use crate::state::NodeState;

pub(super) async fn answer(
    node: &NodeState,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    let (parts, _) = request.into_parts();
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        return Err(Problem::method("GET, HEAD"));
    }
    let query = parts.uri.query().unwrap_or_default();
    if parts.uri.path().ends_with("/version") {
        json_response(&version::answer(node, &parts.headers, query).await?)
    } else {
        json_response(&names::answer(node, query).await?)
    }
}
