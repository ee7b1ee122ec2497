//! `/api/explain?url=&header=&host=` reports how the cache would handle a `GET` now, why, and which setting would change that. It never
//! contacts an origin.
mod advice;
mod artifact;
pub(crate) mod question;
mod summary;

use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Method, Uri};
use serde::Serialize;
use straightway_caching::remove_hop_by_hop;
use straightway_proxy::explain::{OwnerInfo, StoredResponseInfo, UnstoredResponse};
use straightway_proxy::route::ResolvedKey;
use straightway_proxy::{
    ClientInfo, MEMBER_AUTH_HEADER, Proxy, ProxyCacheOutcome, ProxyRequest, Reason, redacted,
};

use self::advice::Advice;
use self::artifact::ArtifactDiagnosis;
use self::question::{ExplainRequest, host_in};
use super::query::bad_request;
use crate::artifacts::lookup::parse_name_unless_key;
use crate::clock::now_ms;
use crate::http::problem::Problem;
use crate::http::{etag, key};
use crate::objects::names::is_url;
use crate::shown::redacted_key;
use crate::state::NodeState;

/// The response to `/api/explain`.
#[derive(Debug, Serialize)]
pub(super) struct ExplainResponse {
    url: String,
    /// The name of the route that matches the request. `None` if the request is for an object stored directly on the node.
    route: Option<String>,
    key: String,
    result: ProxyCacheOutcome,
    reason: Option<&'static str>,
    summary: String,
    stored: Option<StoredResponseInfo>,
    varies_by: Vec<String>,
    last: Option<UnstoredResponse>,
    owner: Option<OwnerInfo>,
    #[serde(flatten)]
    advice: Advice,
}

pub(super) async fn answer(node: &NodeState, query: &str) -> Result<ExplainResponse, Problem> {
    let request = ExplainRequest::parse(query, &node.url)?;
    let Some(name) = parse_name_unless_key(node, &request.input, false).await? else {
        return explain_target(node, request).await;
    };
    let ArtifactDiagnosis { target, summary, advice } = artifact::examine(node, &name).await?;
    let mut explanation = explain_target(node, ExplainRequest { input: target, ..request }).await?;
    explanation.summary = format!("{summary} {}", explanation.summary);
    explanation.advice.sentences.splice(..0, advice);
    Ok(explanation)
}

async fn explain_target(
    node: &NodeState,
    request: ExplainRequest,
) -> Result<ExplainResponse, Problem> {
    if let Some(proxy) = node.proxy() {
        let routes = proxy.routes.load_full();
        // Try the operator's host first and then the host in the URL, because clients may reach the node by a different name.
        let resolved_key = (routes.resolve(&request.input, &request.host))
            .or_else(|| routes.resolve(&request.input, &host_in(&request.input)?));
        if let Some(resolved_key) = resolved_key {
            return explain_route(node, proxy, request, resolved_key).await;
        }
        let host = host_in(&request.input).unwrap_or_else(|| request.host.clone());
        let target = target_in(&request.input);
        let path = target.split('?').next().unwrap_or_default();
        routes.choose(&host, path).map_err(|error| bad_request(error.to_string()))?;
    }
    explain_own_object(node, &request.input).await
}

async fn explain_route(
    node: &NodeState,
    proxy: &Arc<Proxy>,
    ExplainRequest { input, mut headers, .. }: ExplainRequest,
    ResolvedKey { key, host, target, .. }: ResolvedKey,
) -> Result<ExplainResponse, Problem> {
    let uri: Uri = target.parse().map_err(|_| bad_request("this is not a path or URL"))?;
    let route = proxy.routes.load().choose(&host, uri.path()).ok().flatten().cloned();
    let route = route.ok_or_else(|| Problem::busy("the routes have just changed; ask again"))?;
    let is_client_url = key != input && host_in(&input).is_some_and(|url_host| url_host == host);
    let is_https = match headers.get("x-forwarded-proto") {
        Some(scheme) => scheme == "https",
        None => (if is_client_url { &input } else { &node.url }).starts_with("https:"),
    };
    remove_hop_by_hop(&mut headers);
    headers.remove(MEMBER_AUTH_HEADER);
    // Remove `Authorization` if it holds one of the node's tokens, as the data listener does. Such a token is not meant for the origin.
    let token =
        node.tokens.is_any_presented(&headers).then(|| headers.remove(AUTHORIZATION)).flatten();
    let client = ClientInfo { is_https, token, ..ClientInfo::default() };
    let request =
        ProxyRequest::new(route.clone(), &host, Method::GET, uri.clone(), headers, client);
    let finding = proxy.explain(&Arc::new(request)).await;
    let scheme = if is_https { "https" } else { "http" };
    Ok(ExplainResponse {
        url: redacted(&format!("{scheme}://{host}{target}")).into_owned(),
        route: Some(route.name().to_string()),
        key: redacted_key(&key),
        result: finding.served,
        reason: finding
            .reason
            .map(|reason| if finding.is_evicted() { "evicted" } else { reason.name() }),
        summary: summary::build(&finding),
        advice: advice::build(&finding, &route, uri.path()),
        stored: finding.stored,
        varies_by: finding.varies_by,
        last: finding.last,
        owner: finding.owner,
    })
}

async fn explain_own_object(node: &NodeState, input: &str) -> Result<ExplainResponse, Problem> {
    let key = if is_url(input) || input.starts_with('/') {
        let target = target_in(input);
        let (path, query) =
            target.split_once('?').map_or((&*target, None), |(path, query)| (path, Some(query)));
        key::from_target(path, query).map_err(|error| bad_request(error.to_string()))?.into_owned()
    } else {
        // Turn the bare key into a path, so that it is validated like the path of a request.
        let path = format!("/{}", input.replace('%', "%25"));
        key::from_target(&path, None).map_err(|error| bad_request(error.to_string()))?.into_owned()
    };
    let now = now_ms();
    let stored = node.objects.stat(&key).await?.map(|meta| StoredResponseInfo {
        status: 200,
        len: Some(meta.len),
        age_s: now.saturating_sub(meta.stored_ms) / 1000,
        lifetime_s: meta
            .expires_ms
            .map(|expires_ms| expires_ms.saturating_sub(meta.stored_ms) / 1000),
        lifetime_source: "PUT".to_owned(),
        is_fresh: true,
        is_soft_purged: false,
        etag: Some(etag::of(&meta)),
        last_modified: None,
        cache_control: None,
        digest: None,
        commit: None,
        slices: None,
    });
    let (result, summary, sentences) = if stored.is_some() {
        (ProxyCacheOutcome::Hit, "The node has this object of its own, and serves it.", Vec::new())
    } else {
        let advice = "Store an object with straightway put, or have the node fetch the path: start it with --origin URL or --mirror NAME, \
                      or add a [[route]] whose host and path fit.";
        let summary = "No route leads this path to an origin, and the node has no object of its own with this key.";
        (ProxyCacheOutcome::Miss, summary, vec![advice.to_owned()])
    };
    Ok(ExplainResponse {
        url: redacted(input).into_owned(),
        route: None,
        key: redacted_key(&key),
        result,
        reason: stored.is_none().then_some(Reason::NotYetStored.name()),
        summary: summary.to_owned(),
        stored,
        varies_by: Vec::new(),
        last: None,
        owner: None,
        advice: Advice { sentences, ..Advice::default() },
    })
}

/// Extracts the path and query, with a leading slash, from a URL or path that the user entered.
fn target_in(input: &str) -> String {
    let rest = match input.split_once("://").filter(|_| is_url(input)) {
        Some((_, rest)) => rest.split_once('/').map_or("", |(_, rest)| rest),
        None => input.strip_prefix('/').unwrap_or(input),
    };
    format!("/{rest}")
}
