//! Serves warmed documents under any host name.
//!
//! A document with absolute links to the node is stored once per host. `warm` cannot know which hosts clients will use, so it also stores
//! the service's original text. During an outage, that text is rewritten for each client.
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, ETAG, LAST_MODIFIED};
use http::{HeaderMap, Method, StatusCode};
use straightway_mirrors::{Resource, Rewriter, StorageForm};

use super::resource::ResourceLookup;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::coding::{is_gzip, recode};
use crate::mirror::entries::{NodePath, link_map, read_body};
use crate::mirror::responses::OtherFormatEtag;
use crate::origin::accounts::WARM_FOR_REPAIR;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::request::{ProxyRequest, WARM_FOR_ANY_HOST, WARM_HEADER};
use crate::route::LocatedResource;

impl ResourceLookup<'_> {
    /// Whether the `warm` command is asking to cache the document with its original links, so that it can later be served under any host
    /// name.
    pub(crate) fn warms_for_any_host(&self) -> bool {
        self.is_document_warmed_for(WARM_FOR_ANY_HOST)
    }

    /// Whether the node is fetching a lost document of a keep again.
    pub(crate) fn repairs_document(&self) -> bool {
        self.is_document_warmed_for(WARM_FOR_REPAIR)
    }

    fn is_document_warmed_for(&self, purpose: &str) -> bool {
        matches!(self.mirror_request.form(), StorageForm::Document(Some(_)))
            && self.client_request.headers.get(WARM_HEADER).is_some_and(|value| value == purpose)
    }

    /// Caches the document with its original links, if its rewritten links depend on the host.
    pub(crate) async fn store_for_any_host(&self) {
        let Some(path) = self.unrewritten_path() else { return };
        let reader = self.reader();
        let request = reader.request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
        let download = async { read_body(reader.send(request).await?, usize::MAX, |_| ()).await };
        download.await.ok_or_log("a lost document cannot be fetched");
    }

    /// Caches the document with its original links, so that it can later be served under any host name. Returns it with the links rewritten
    /// for this client. Used by the `warm` command.
    pub(crate) async fn fetch_for_any_host(&self) -> Option<ProxyResponse> {
        let path = self.unrewritten_path()?;
        let request =
            self.reader().request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
        match self.read_entry(&Arc::new(request)).await {
            Ok(response) if response.head.status().is_success() => {
                Some(self.rewrite_links(response))
            }
            _ => None,
        }
    }

    /// Returns the cached original document, with its links rewritten for this client.
    pub(crate) async fn stored_for_any_host(&self) -> Option<ProxyResponse> {
        let stored = self
            .reader()
            .get_stored_or_public(&self.unrewritten_path()?, MirrorStep::Whole)
            .await?;
        Some(self.rewrite_links(stored))
    }

    fn unrewritten_path(&self) -> Option<NodePath> {
        Some(NodePath {
            located: unrewritten_request(self.client_request, &self.mirror_request)?.located,
            ..self.node_path()
        })
    }

    fn rewrite_links(&self, mut response: ProxyResponse) -> ProxyResponse {
        let located = &self.mirror_request.located;
        let is_found = response.head.status() == StatusCode::OK;
        if let Some(etag) = response.head.headers_mut().remove(ETAG) {
            response.head.extensions_mut().insert(OtherFormatEtag(etag));
        }
        for name in [CONTENT_LENGTH, LAST_MODIFIED] {
            response.head.headers_mut().remove(name);
        }
        let needs_body = is_found && self.client_request.method == Method::GET;
        let Some(rewrite) = located.resource.rewrite().filter(|_| needs_body) else {
            response.body = ProxyBody::Empty;
            return response;
        };
        let url = located
            .url_of(&self.client_request.route, &located.target.key)
            .parse()
            .unwrap_or_default();
        let links = link_map(self.client_request, rewrite, url);
        let rewriter = Rewriter::new(rewrite, "application/json", links);
        let to_gzip = is_gzip(response.head.headers()) && self.client_request.accepts_gzip();
        recode(&mut response, Some(rewriter), to_gzip);
        response
    }
}

/// Builds the cache request for a document with its original links, which can be rewritten later for any host name. It asks for the
/// abbreviated format, which is enough to install packages. Returns `None` if the document has no such format, or if rewriting would add no
/// absolute links to this node.
pub(crate) fn unrewritten_request(
    request: &ProxyRequest,
    mirror_request: &MirrorRequest,
) -> Option<MirrorRequest> {
    let preset = request.preset()?;
    let located = &*mirror_request.located;
    located.resource.rewrite().filter(|rewrite| rewrite.emits_absolute_urls())?;
    let accept = preset.other_form(preset.classify(&located.place.path, "")?.accept)?;
    let resource =
        Resource { accept, form: StorageForm::Document(None), ..located.resource.clone() };
    Some(MirrorRequest {
        located: Arc::new(LocatedResource { resource, ..located.clone() }),
        ..mirror_request.clone()
    })
}
