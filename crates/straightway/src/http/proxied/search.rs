//! A search for packages at a mirror that may have own ones.
use std::sync::Arc;

use http::Response;
use http::request::Parts;
use straightway_mirrors::package::PackageSearch;
use straightway_proxy::{Proxy, Route};

use super::reply::respond;
use super::request::build_request;
use crate::http::admission::{check_read_access, with_path};
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;

/// Returns `None` if only the service can answer.
pub(super) async fn answer(
    (exchange, proxy, route): (&Arc<Exchange>, &Proxy, &Arc<Route>),
    parts: &Parts,
    search: Box<dyn PackageSearch>,
) -> Result<Option<Response<Body>>, Problem> {
    let may_read = |path: &str| {
        with_path(parts, path).is_some_and(|read| check_read_access(exchange, &read).is_none())
    };
    let request = build_request(exchange, route.clone(), parts.clone());
    match proxy.search(&request, &*search, &may_read).await {
        Some(page) => respond(exchange, &request, Ok(page)).await,
        None => Ok(None),
    }
}
