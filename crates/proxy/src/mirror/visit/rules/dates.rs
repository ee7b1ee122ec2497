//! Reads the dates of a package's releases, once for each version of the page that has them.
use std::sync::Arc;

use futures_util::FutureExt as _;
use http::header::{AUTHORIZATION, CONTENT_TYPE, IF_MODIFIED_SINCE, IF_NONE_MATCH};
use http::{Method, StatusCode};
use straightway_mirrors::record::{ReleaseList, ReleaseReader};

use super::RuledVisit;
use crate::clock::now_ms;
use crate::error::ProxyError;
use crate::mirror::hot::ResponseDependencies;
use crate::mirror::made_pages::PageSource;
use crate::mirror::reader::NodePath;
use crate::mirror::steps::{MirrorResult, StepSource};
use crate::mirror::versions::internal_request;
use crate::mirror::visit::locate;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::route::{FileListing, LifetimeRule, MirrorRouting};
use crate::upstream::OriginError;

/// The list of a page in its form with dates.
pub(super) struct DatedList {
    pub(super) list: Arc<ReleaseList>,
    /// Whether the service has failed, so that the dates may be only the latest possible ones.
    pub(super) is_stale: bool,
}

impl RuledVisit<'_> {
    /// Builds the client's request for another `path` of the mirror.
    pub(super) fn request_for(&self, path: &str, accept: &str) -> Option<Arc<ProxyRequest>> {
        let target = format!("{}{path}", self.client.route.settings.path);
        internal_request(self.client, self.client.headers.get(AUTHORIZATION), &target, accept)
    }

    /// Opens the requested page to read it, because the response for the client may be a 304 or have no body.
    pub(super) async fn reopen(&self) -> MirrorResult {
        let mut headers = self.client.headers.clone();
        for name in [IF_NONE_MATCH, IF_MODIFIED_SINCE] {
            headers.remove(name);
        }
        let mut request = self.client.subrequest(Method::GET, headers);
        request.client.takes_mapped = false;
        self.unfiltered(&Arc::new(request)).await
    }

    /// Returns the list of the page at `path`, however old. Never asks the service.
    pub(super) async fn stored_list(&self, path: &str, accept: &str) -> Option<Arc<ReleaseList>> {
        let request = self.request_for(path, accept)?;
        let MirrorRouting::Cached(located) = locate(&request) else { return None };
        let path_and_query = request.original.path_and_query.clone();
        let path = NodePath { path_and_query, located: located.into() };
        let page = self.reader().get_stored_or_public(&path, MirrorStep::Whole).await?;
        self.read_list(&request, Ok(page)).await.ok()
    }

    /// Returns the dates of the page at `path`. It is revalidated if it lacks one of the `wanted` entries, which may be newer.
    pub(super) async fn dated_list(
        &self,
        path: &str,
        wanted: &[&str],
    ) -> Result<DatedList, Box<MirrorResult>> {
        let unknown_path = || Box::new(Err(ProxyError::NotStored));
        let request = self.request_for(path, ReleaseList::DATED_FORM).ok_or_else(unknown_path)?;
        let mut rule = LifetimeRule::Fresh;
        loop {
            let MirrorRouting::Cached(mut located) = locate(&request) else {
                return Err(unknown_path());
            };
            located.set_listing(FileListing { rule, ..FileListing::default() });
            let page =
                self.mirrors.serve_resource(&request, self.preset, *located, StepSource::Cache);
            let page = page.boxed().await;
            let result = page.as_ref().ok().map(|page| page.result);
            let is_stale = result.is_some_and(|result| result.reason == Some(Reason::OriginError));
            let list = self.read_list(&request, page).await?;
            if is_stale || rule != LifetimeRule::Fresh || wanted.iter().all(|it| list.knows(it)) {
                return Ok(DatedList { list, is_stale });
            }
            rule = LifetimeRule::Since(now_ms() + 1);
        }
    }

    /// Returns the list of `page`, which is the answer to `request`. Fails with the answer that the client may get in place of its own.
    pub(super) async fn read_list(
        &self,
        request: &ProxyRequest,
        page: MirrorResult,
    ) -> Result<Arc<ReleaseList>, Box<MirrorResult>> {
        let mut page = page.map_err(|error| Box::new(Err(error)))?;
        if page.head.status() != StatusCode::OK {
            ResponseDependencies::prevent_reuse(&mut page);
            return Err(Box::new(Ok(page)));
        }
        let source = PageSource::current(page).ok_or_else(unreadable)?;
        let version = source.version.clone();
        // Forms may share an `ETag`.
        let content_type = source.headers().get(CONTENT_TYPE).cloned();
        let read = async {
            let (reader, _) =
                source.read(ReleaseReader::new(self.kind), ReleaseReader::push).await?;
            let list = tokio::task::spawn_blocking(|| reader.finish()).await.ok()?;
            let bytes = list.memory_bytes();
            Some((list, bytes))
        };
        let list = match version {
            Some(version) => {
                let lists = &self.mirrors.tables.releases;
                lists.find_or_make(page_key(request), (version, content_type), read).boxed().await
            }
            None => read.await.map(|(list, _)| Arc::new(list)),
        };
        list.ok_or_else(unreadable)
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
