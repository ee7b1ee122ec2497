//! `/api/resolve?host=&key=` or `?host=&prefix=` maps a path, URL or key to the cache keys of routed responses. `?kind=` returns the paths
//! and key prefixes of all mirrors of one kind.
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::rights::admin_token_required;
use super::viewer::Viewer;
use crate::artifacts::filter::MirrorPrefixes;
use crate::http::problem::Problem;

/// Handles `/api/resolve`. Returns a JSON object whose `keys` field lists the matching cache keys or key prefixes. A reader learns only
/// the paths of its mirrors, by which `ls` tells a name from a key.
pub(super) fn answer(viewer: &Viewer, query: &str) -> Result<Value, Problem> {
    let node = viewer.node();
    let value = |name: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        // HTML forms encode a space as a plus sign.
        let value = pairs.find(|(pair_name, _)| *pair_name == name)?.1.replace('+', " ");
        Some(percent_decode_str(&value).decode_utf8_lossy().into_owned())
    };
    if let Some(kind) = value("kind") {
        let resolved = straightway_mirrors::find_preset(&kind).zip(node.proxy());
        let locations = resolved.map(|(kind, proxy)| {
            let routes = proxy.routes.load();
            if !viewer.is_reader() {
                return MirrorPrefixes::from_routes(&routes, kind);
            }
            let seen =
                routes.iter().filter(|it| it.preset() == Some(kind) && viewer.sees_mirror(it));
            MirrorPrefixes {
                paths: seen.map(|it| it.settings.path.clone()).collect(),
                keys: Vec::new(),
            }
        });
        return Ok(json!(locations.unwrap_or_default()));
    }
    if viewer.is_reader() {
        return Err(admin_token_required());
    }
    let (input, is_prefix) = match (value("key"), value("prefix")) {
        (Some(key), None) => (key, false),
        (None, Some(prefix)) => (prefix, true),
        _ => return Err(Problem::new(StatusCode::BAD_REQUEST, "give either key or prefix")),
    };
    let Some(node_proxy) = node.proxy() else { return Ok(json!({ "keys": [] })) };
    let routes = node_proxy.routes.load();
    let host = value("host").unwrap_or_default();
    if is_prefix {
        return Ok(json!({ "keys": routes.resolve_prefix(&input, &host) }));
    }
    let mut keys: Vec<String> = routes
        .resolve(&input, &host)
        .into_iter()
        .flat_map(|resolved| [resolved.key, resolved.spelled_key])
        .collect();
    keys.dedup();
    Ok(json!({ "keys": keys }))
}
