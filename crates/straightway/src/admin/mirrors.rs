//! `/api/mirrors?host=` lists the mirrors and the client settings for each. `host` is the name by which the client reaches the node.
use serde_json::{Value, json};
use straightway_proxy::PublicUrl;

use super::query::{bad_request, parameters, unknown_parameter};
use crate::config::settings::has_host_characters;
use crate::http::problem::Problem;
use crate::mirror_list::{ListedMirror, reachable_routes, split_port};
use crate::public_address;
use crate::state::NodeState;

pub(super) fn answer(node: &NodeState, query: &str) -> Result<Value, Problem> {
    let url = url_in_query(node, query)?;
    let routes = node.proxy().map_or_default(|proxy| proxy.routes.load_full());
    let routes = reachable_routes(routes.iter().map(|route| &route.settings));
    let mirrors = routes
        .into_iter()
        .filter_map(|route| ListedMirror::from_route(route, &node.tokens, url.as_ref()?));
    Ok(
        json!({ "url": url.as_ref().map(ToString::to_string), "mirrors": mirrors.collect::<Vec<_>>() }),
    )
}

/// Returns [the node's URL](url_for) for a query whose only parameter is `host`.
pub(super) fn url_in_query(node: &NodeState, query: &str) -> Result<Option<PublicUrl>, Problem> {
    let mut host = String::new();
    for parameter in parameters(query) {
        match parameter? {
            ("host", value) => host = value,
            (name, _) => return Err(unknown_parameter(name, "host")),
        }
    }
    url_for(node, &host)
}

/// Returns the node's URL to suggest to a client that connects to `host`. If `host` is empty or has no port, the first data listener
/// supplies the missing part.
pub(super) fn url_for(node: &NodeState, host: &str) -> Result<Option<PublicUrl>, Problem> {
    let listener = node.url.split_once("://").map_or("localhost", |(_, listener)| listener);
    let authority = match host {
        "" => listener.to_owned(),
        _ if !has_host_characters(host) => {
            return Err(bad_request("host is no host; give a name, and a port if needed"));
        }
        _ if split_port(host).1.is_empty() => format!("{host}{}", split_port(listener).1),
        _ => host.to_owned(),
    };
    Ok(public_address::suggested_url(node, &authority))
}
