//! `/api/mirrors?host=`: the mirrors, with the settings of a client that reaches the node by that host.
use serde_json::{Value, json};

use super::query::{bad, parameters, unknown};
use crate::config::settings::has_host_characters;
use crate::http::problem::Problem;
use crate::mirror_list::{ListedMirror, reachable, split_port};
use crate::public_address;
use crate::state::NodeState;

/// A host without a port gets that of the first data listener.
pub(super) fn answer(node: &NodeState, query: &str) -> Result<Value, Problem> {
    let listener = node.url.split_once("://").map_or("localhost", |(_, listener)| listener);
    let mut authority = listener.to_owned();
    for parameter in parameters(query) {
        match parameter? {
            ("host", host) if host.is_empty() => {}
            ("host", host) if !has_host_characters(&host) => {
                return Err(bad("host is no host; give a name, and a port if needed"));
            }
            ("host", host) if split_port(&host).1.is_empty() => {
                authority = host + split_port(listener).1;
            }
            ("host", host) => authority = host,
            (name, _) => return Err(unknown(name, "host")),
        }
    }
    let url = public_address::suggested(node, &authority);
    let routes = node.proxied().map(|proxy| proxy.routes.load_full()).unwrap_or_default();
    let routes = reachable(routes.iter().map(|route| &route.settings));
    let listed =
        routes.into_iter().filter_map(|route| ListedMirror::of(route, &node.tokens, url.as_ref()?));
    Ok(
        json!({ "url": url.as_ref().map(ToString::to_string), "mirrors": listed.collect::<Vec<_>>() }),
    )
}
