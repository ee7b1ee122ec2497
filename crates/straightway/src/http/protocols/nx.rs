//! The remote cache protocol of Nx (`--protocol nx`). Entries are write-once: a `PUT` returns 200, or 409 if the entry already exists.
use http::header::{IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};

use crate::config::settings::Protocol;
use crate::http::body::Body;
use crate::http::key;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// Adds `If-None-Match: *` to a `PUT` whose key uses the Nx protocol, so that it cannot overwrite an entry. Returns `true` in that case,
/// and the caller must pass the `PUT`'s result to [`map_put_result`].
pub(in crate::http) fn forbid_overwrite(node: &NodeState, parts: &mut Parts) -> bool {
    if !is_nx(node, parts) {
        return false;
    }
    for name in [IF_MATCH, IF_UNMODIFIED_SINCE] {
        parts.headers.remove(name);
    }
    parts.headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
    true
}

/// Maps the result of a `PUT` to the status codes that Nx expects: 200 on success, and 409 if the entry exists.
pub(in crate::http) fn map_put_result(
    put_result: Result<Response<Body>, Problem>,
) -> Result<Response<Body>, Problem> {
    match put_result {
        Ok(mut response) => {
            *response.status_mut() = StatusCode::OK;
            Ok(response)
        }
        Err(problem) if problem.status() == StatusCode::PRECONDITION_FAILED => Err(Problem::new(
            StatusCode::CONFLICT,
            "the entry is stored already, and stays as it is",
        )),
        Err(problem) => unauthorized_as_text(problem),
    }
}

/// If the key uses the Nx protocol, converts a 401 error to a plain text response, which Nx can display. In all other cases, returns
/// `Err(problem)`.
pub(in crate::http) fn map_auth_error(
    node: &NodeState,
    parts: &Parts,
    problem: Problem,
) -> Result<Response<Body>, Problem> {
    if is_nx(node, parts) { unauthorized_as_text(problem) } else { Err(problem) }
}

/// Turns a 401 into a plain text response, and returns other problems as errors. Nx shows the text of a 401 only if its type is exactly
/// `text/plain`.
fn unauthorized_as_text(problem: Problem) -> Result<Response<Body>, Problem> {
    if problem.status() == StatusCode::UNAUTHORIZED {
        Ok(problem.into_text_response())
    } else {
        Err(problem)
    }
}

fn is_nx(node: &NodeState, parts: &Parts) -> bool {
    node.protocols().is_some_and(|protocols| {
        key::from_target(parts.uri.path(), parts.uri.query())
            .is_ok_and(|key| protocols.for_key(&key).protocol == Some(Protocol::Nx))
    })
}
