//! `/api/top?by=&limit=&prefix=`: the URLs with the most requests, bytes or misses in the last minute.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use serde_json::{Value, json};
use straightway_proxy::{Routes, redacted};

use super::query::{bad_request, parameters, parse_number, unknown_parameter};
use crate::artifacts::filter::{MirrorPrefixes, NameFilter};
use crate::artifacts::lookup::parse_name_unless_key;
use crate::config::settings::HostHeader;
use crate::http::problem::Problem;
use crate::state::NodeState;
use crate::top::{RETAINED_PER_METRIC, RequestedUrl, UrlCounts, WINDOW_S};

/// Number of URLs in a response if the request has no `limit`.
const DEFAULT_LIMIT: usize = 20;

type RankingFn = fn(&UrlCounts) -> u64;

/// Handles `/api/top`.
pub(super) async fn answer(node: &NodeState, query: &str) -> Result<Value, Problem> {
    let (measure, limit, prefix) = parse(query)?;
    let routes = node.proxy().map_or_default(|proxy| proxy.routes.load_full());
    let name = parse_name_unless_key(node, &prefix, true).await?;
    let name = name
        .map(|name| NameFilter { mirrors: MirrorPrefixes::from_routes(&routes, name.kind), name });
    let matches_filter = |url: &str| {
        let path = url
            .split_once("://")
            .filter(|_| !url.starts_with('/'))
            .and_then(|(_, rest)| rest.get(rest.find('/')?..));
        let has_prefix =
            || url.starts_with(&prefix) || path.is_some_and(|path| path.starts_with(&prefix));
        name.as_ref().map_or_else(has_prefix, |name| name.matches_target(path.unwrap_or(url)))
    };
    let mut urls: Vec<_> = sum_url_counts(node, &routes).into_iter().collect();
    urls.retain(|((url, _), counts)| measure(counts) > 0 && matches_filter(url));
    urls.sort_by_key(|(_, counts)| Reverse((measure(counts), counts.requests, counts.bytes)));
    let urls = urls.into_iter().take(limit).map(|((url, route), counts)| {
        let UrlCounts { requests, bytes, misses } = counts;
        let route = route.as_deref();
        json!({ "url": url, "route": route, "requests": requests, "bytes": bytes, "misses": misses })
    });
    Ok(json!({ "window_s": WINDOW_S, "urls": urls.collect::<Value>() }))
}

/// Sums the per-URL counts of all threads, keyed by `(displayed URL, route name)`.
fn sum_url_counts(
    node: &NodeState,
    routes: &Routes,
) -> BTreeMap<(String, Option<Arc<str>>), UrlCounts> {
    let any_host_routes = routes.iter().filter(|route| {
        route.settings.host.is_none() && route.settings.host_header != HostHeader::Client
    });
    let any_host_routes: HashSet<_> = any_host_routes.map(|route| route.id()).collect();
    let mut sums = BTreeMap::<_, UrlCounts>::new();
    for (url, counts) in node.all_thread_counters().iter().flat_map(|shard| shard.top_urls.urls()) {
        let with_host = url.route.is_some_and(|route| !any_host_routes.contains(&route));
        let route = url.route.map(|route| routes.name_of(route));
        *sums.entry((display_url(&url, with_host), route)).or_default() += counts;
    }
    sums
}

/// Formats a URL, with secrets redacted, so that the user can pass it to other commands.
fn display_url(url: &RequestedUrl, with_host: bool) -> String {
    let (host, target) = url.host_and_target();
    let target = redacted(target);
    let ellipsis = if url.is_truncated { "…" } else { "" };
    if !with_host || host.is_empty() {
        return format!("{target}{ellipsis}");
    }
    let scheme = if url.is_https { "https" } else { "http" };
    format!("{scheme}://{}{target}{ellipsis}", host.to_ascii_lowercase())
}

fn parse(query: &str) -> Result<(RankingFn, usize, String), Problem> {
    let mut prefix = String::new();
    let mut measure: RankingFn = |counts| counts.requests;
    let mut limit = DEFAULT_LIMIT;
    for parameter in parameters(query) {
        let (name, value) = parameter?;
        match (name, value.as_str()) {
            ("by", "requests") => measure = |counts| counts.requests,
            ("by", "bytes") => measure = |counts| counts.bytes,
            ("by", "misses") => measure = |counts| counts.misses,
            ("by", _) => return Err(bad_request("by must be requests, bytes or misses")),
            ("limit", value) => limit = parse_number(name, value)?,
            ("prefix", value) => value.clone_into(&mut prefix),
            _ => return Err(unknown_parameter(name, "by, limit and prefix")),
        }
    }
    Ok((measure, limit.clamp(1, RETAINED_PER_METRIC), prefix))
}
