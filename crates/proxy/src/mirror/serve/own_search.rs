//! Puts the own packages before the service's results of a search.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE, IF_MODIFIED_SINCE, IF_NONE_MATCH,
};
use http::{HeaderValue, Method, Response};
use straightway_mirrors::package::PackageSearch;
use straightway_mirrors::{ArtifactName, Preset};
use tokio::time::timeout;

use super::service::MirrorService;
use crate::cache::response::ProxyResponse;
use crate::mirror::entries::{MirrorReader, RecordReader, StepSource, coding};
use crate::mirror::lookup::SILENT_ORIGIN_TIMEOUT;
use crate::mirror::responses::local_response;
use crate::reason::Reason;
use crate::request::ProxyRequest;

/// The longest page of the registry has about 300 KiB.
const MAX_ANSWER_BYTES: usize = 4 << 20;

/// Implements [`Proxy::search`](crate::Proxy::search).
pub(crate) async fn answer_search(
    mirrors: &MirrorService,
    client: &ProxyRequest,
    search: &dyn PackageSearch,
    may_read: &(dyn Fn(&str) -> bool + Sync),
) -> Option<ProxyResponse> {
    let preset = client.preset()?;
    let reader = MirrorReader::at_origin(&mirrors.entries, client, None, &StepSource::Cache);
    let mut results = Vec::new();
    let mut own_names = BTreeSet::new();
    for repository in mirrors.entries.cache.record_source().map_or_default(|it| it.own_names()) {
        let page = preset.family().package()?.page_of(&repository)?;
        let path = format!("{}{}", client.route.settings.path, page.path);
        let is_allowed = path.parse().is_ok_and(|it| client.route.refusal(&it, false).is_none());
        if !is_allowed || !may_read(&path) {
            continue;
        }
        let name = ArtifactName { kind: preset, repository, version: None, is_beginning: false };
        let Some(records) = RecordReader::load_named(reader, name).await else { continue };
        let mut versions = records.listed_versions().await;
        versions.retain(|it| {
            client.route.denial(&it.artifact.repository, Some(&it.artifact.version)).is_none()
        });
        own_names.extend(versions.first().map(|record| record.artifact.repository.clone()));
        results.extend(search.result_for(&versions));
        tokio::task::consume_budget().await;
    }
    let may_ask_service = may_read(client.original.path_and_query.path());
    if may_ask_service && own_names.is_empty() {
        return None;
    }
    let answer = match search.query_for_rest(results.len()) {
        Some(query) if may_ask_service => {
            let asking = ask_service(mirrors, client, preset, &query);
            timeout(SILENT_ORIGIN_TIMEOUT, asking).await.ok().flatten()
        }
        _ => None,
    };
    let is_own_name = |name: &str| client.route.reserves(name) || own_names.contains(name);
    let mut page =
        Response::new(search.page(results, &answer.unwrap_or_default(), &is_own_name).to_string());
    let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "private, no-store")];
    page.headers_mut().extend(headers.map(|(name, text)| (name, HeaderValue::from_static(text))));
    Some(local_response(client, preset, page, Reason::OwnAnswer))
}

/// Returns the service's answer to the client's search with another `query`, if it sends one.
async fn ask_service(
    mirrors: &MirrorService,
    client: &ProxyRequest,
    preset: &'static dyn Preset,
    query: &str,
) -> Option<Vec<u8>> {
    let uri = format!("{}?{query}", client.original.path_and_query.path()).parse().ok()?;
    let mut headers = client.headers.clone();
    for name in [ACCEPT_ENCODING, IF_MODIFIED_SINCE, IF_NONE_MATCH] {
        headers.remove(name);
    }
    let route = client.route.clone();
    let host = client.client_url().0;
    let request = ProxyRequest::new(route, host, Method::GET, uri, headers, client.client.clone());
    let mut response = mirrors.serve(&Arc::new(request), preset, StepSource::Cache).await.ok()?;
    if !response.head.status().is_success() {
        return None;
    }
    coding::decode(&mut response);
    let mut body = response.body.into_delivery()?;
    let mut answer = Vec::new();
    while let Some(chunk) = body.try_next().await.ok()? {
        answer.extend_from_slice(&chunk);
        if answer.len() > MAX_ANSWER_BYTES {
            return None;
        }
    }
    Some(answer)
}
