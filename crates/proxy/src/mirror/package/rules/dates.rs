//! Reads the dates of a package's releases, once for each version of the page that has them.
use std::sync::Arc;

use futures_util::FutureExt as _;
use http::header::{
    AGE, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_MODIFIED_SINCE, IF_NONE_MATCH,
};
use http::{HeaderValue, Method, StatusCode};
use straightway_mirrors::{ReleaseDate, ReleaseTable};

use super::RuledRequest;
use crate::cache::response::{ProxyBody, ProxyResponse, StoredBody};
use crate::clock::now_ms;
use crate::error::ProxyError;
use crate::mirror::entries::keys::select_headers;
use crate::mirror::entries::{MirrorResult, NodePath, StepSource, internal_request};
use crate::mirror::lookup::{ResourceLookup, locate};
use crate::mirror::package::made_pages::PageSource;
use crate::mirror::package::release_tables::with_weight;
use crate::mirror::responses::{ResponseDependencies, finish};
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::route::{FileListing, LifetimeRule, MirrorRouting, RuleGap};
use crate::upstream::OriginError;

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum PageVersion {
    Tagged(HeaderValue),
    Stored { time_ms: u64, len: u64 },
}

impl RuledRequest<'_> {
    /// Builds the client's request for another `path` of the mirror.
    pub(crate) fn request_for(&self, path: &str, accept: &str) -> Option<Arc<ProxyRequest>> {
        let target = format!("{}{path}", self.client.route.settings.path);
        let login = self.client.headers.get(AUTHORIZATION);
        let mut request = internal_request(self.client, login, &target, accept)?;
        let directives = select_headers(&self.client.headers, &[CACHE_CONTROL.as_str()]);
        Arc::get_mut(&mut request)?.headers.extend(directives);
        Some(request)
    }

    /// Opens the requested page to read it. `copy` is [one](copy_of) of the response for the client, if that has the body at hand.
    pub(crate) async fn reopen(&self, copy: Option<ProxyResponse>) -> MirrorResult {
        if let Some(copy) = copy {
            return Ok(copy);
        }
        let mut headers = self.client.headers.clone();
        for name in [IF_NONE_MATCH, IF_MODIFIED_SINCE] {
            headers.remove(name);
        }
        self.unfiltered(&Arc::new(self.client.subrequest(Method::GET, headers))).await
    }

    /// Returns the list of the page at `path`, however old. Never asks the service.
    pub(super) async fn stored_list(&self, path: &str, accept: &str) -> Option<Arc<ReleaseTable>> {
        let request = self.request_for(path, accept)?;
        let MirrorRouting::Cached(located) = locate(&request) else { return None };
        let path_and_query = request.original.path_and_query.clone();
        let node_path = NodePath { path_and_query, located: located.into() };
        let page = self.reader().get_stored_or_public(&node_path, MirrorStep::Whole).await?;
        self.read_list(&request, path, Ok(page)).await.ok()
    }

    /// Returns the dates of the page at `path`, for which no other form can stand in. The page is revalidated if it lacks one of the
    /// `wanted` entries, which may be newer.
    pub(super) async fn dated_list(
        &self,
        path: &str,
        wanted: &[&str],
    ) -> Result<Arc<ReleaseTable>, Box<MirrorResult>> {
        let unknown_path = || Box::new(Err(ProxyError::NotStored));
        let request =
            self.request_for(path, self.releases.dated_form()).ok_or_else(unknown_path)?;
        let mut rule = LifetimeRule::Fresh;
        loop {
            let MirrorRouting::Cached(mut located) = locate(&request) else {
                return Err(unknown_path());
            };
            located.set_listing(FileListing { rule, ..FileListing::default() });
            let (lookup, _) = ResourceLookup::new(
                &self.state.indexes.entries,
                &request,
                self.preset,
                *located,
                StepSource::Cache,
            );
            let page = lookup.resolve_and_send().boxed().await;
            let is_latest = page.as_ref().is_ok_and(|page| {
                page.result.served == ProxyCacheOutcome::Miss
                    && !page.head.headers().contains_key(AGE)
                    || page.result.reason == Some(Reason::OriginError)
            });
            let page = page.map(|page| finish(&request, self.preset, page));
            let list = self.read_list(&request, path, page).await?;
            if is_latest || rule != LifetimeRule::Fresh || wanted.iter().all(|it| list.knows(it)) {
                return Ok(list);
            }
            rule = LifetimeRule::Since(now_ms() + 1);
        }
    }

    /// Tells health if `list`, the page at `path` of which a release was refused for lack of a date, has no dates at all.
    pub(super) fn note_if_undated(&self, path: &str, list: &ReleaseTable) {
        if !list.entries().any(|row| matches!(list.date_of(row.name()), ReleaseDate::At(_))) {
            let route = &self.client.route;
            route.rule_gaps.note(RuleGap::UndatedPage, route.name(), path);
        }
    }

    /// Returns the list of `page`, which lies at `path` and was asked for by `request`. Fails with the answer that the client may get in
    /// place of its own.
    pub(crate) async fn read_list(
        &self,
        request: &ProxyRequest,
        path: &str,
        page: MirrorResult,
    ) -> Result<Arc<ReleaseTable>, Box<MirrorResult>> {
        let mut page = page.map_err(|error| Box::new(Err(error)))?;
        if page.head.status() != StatusCode::OK {
            ResponseDependencies::prevent_reuse(&mut page);
            return Err(Box::new(Ok(page)));
        }
        let version = version_of(&page);
        let source = PageSource::current(page).ok_or_else(unreadable)?;
        // Forms may share an `ETag`.
        let content_type = source.headers().get(CONTENT_TYPE).cloned();
        let read = async { source.into_table(self.preset.family(), path).await.map(with_weight) };
        let list = match version {
            Some(version) => {
                let lists = &self.state.indexes.tables.releases;
                lists.find_or_make(page_key(request), (version, content_type), read).boxed().await
            }
            None => read.await.map(|(list, _)| Arc::new(list)),
        };
        list.ok_or_else(unreadable)
    }
}

/// Returns a second response with the body of `response`, if that is whole and at hand.
pub(super) fn copy_of(response: &ProxyResponse) -> Option<ProxyResponse> {
    let body = match &response.body {
        _ if response.head.status() != StatusCode::OK => return None,
        ProxyBody::Stored(body) => ProxyBody::Stored(body.clone()),
        ProxyBody::Bytes(bytes) => ProxyBody::Bytes(bytes.clone()),
        _ => return None,
    };
    Some(ProxyResponse { head: response.head.clone(), body, result: response.result })
}

/// Tells the versions of a page apart without reading it. `None` for a page without an `ETag` that is not stored.
pub(super) fn version_of(response: &ProxyResponse) -> Option<PageVersion> {
    match (response.head.headers().get(ETAG), &response.body) {
        (Some(etag), _) => Some(PageVersion::Tagged(etag.clone())),
        (None, ProxyBody::Stored(StoredBody { object, .. })) => {
            Some(PageVersion::Stored { time_ms: object.meta().stored_ms, len: object.len() })
        }
        (None, _) => None,
    }
}

/// Covers all that selects the page of `request`.
pub(super) fn page_key(request: &ProxyRequest) -> impl std::hash::Hash + Send + use<'_> {
    let accept = request.cached_resource().map(|resource| resource.accept);
    let login = request.headers.get(AUTHORIZATION);
    (request.route.name(), request.node_url(), request.uri.to_string(), accept, login)
}

pub(super) fn unreadable() -> Box<MirrorResult> {
    let cause = "the package's page cannot be read, so the rules for versions cannot be applied";
    Box::new(Err(OriginError::ResponseRejected(cause.into()).into()))
}
