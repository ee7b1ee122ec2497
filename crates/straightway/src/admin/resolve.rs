//! `/api/resolve?host=&key=` or `?host=&prefix=`: the keys behind routes that a path, a URL or a key stands for.
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use crate::http::problem::Problem;
use crate::objects::names::is_url;
use crate::state::NodeState;

/// The answer has `keys`. For a key it also has `request`, with `host` and `target`, if a request to the data listener leads there.
pub(super) fn answer(node: &NodeState, query: &str) -> Result<Value, Problem> {
    let value = |name: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        // HTML forms encode a space as a plus sign.
        let value = pairs.find(|(have, _)| *have == name)?.1.replace('+', " ");
        Some(percent_decode_str(&value).decode_utf8_lossy().into_owned())
    };
    let (typed, is_prefix) = match (value("key"), value("prefix")) {
        (Some(key), None) => (key, false),
        (None, Some(prefix)) => (prefix, true),
        _ => return Err(Problem::new(StatusCode::BAD_REQUEST, "give either key or prefix")),
    };
    let Some(origins) = node.proxied() else { return Ok(json!({ "keys": [] })) };
    let (routes, host) = (origins.routes.load(), value("host").unwrap_or_default());
    if is_prefix {
        return Ok(json!({ "keys": routes.resolve_prefix(&typed, &host) }));
    }
    if let Some(found) = routes.resolve(&typed, &host) {
        let request = json!({ "host": found.host, "target": found.target });
        return Ok(json!({ "keys": [found.key], "request": request }));
    }
    // Such as a mirror's blob, or a response of a former route.
    let keys = if is_url(&typed) { vec![typed] } else { Vec::new() };
    let takes_all = routes.resolve("/", &host).is_some();
    Ok(json!({ "keys": keys, "is_unreachable": takes_all && !keys.is_empty() }))
}
