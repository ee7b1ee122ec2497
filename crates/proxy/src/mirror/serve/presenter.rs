//! The last step of a mirror's answer, which gives a document the links, the coding and the `ETag` for its client.
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_LENGTH, ETAG, VARY};
use http::{HeaderValue, StatusCode};
use straightway_cache::Object;
use straightway_mirrors::StorageForm;

use super::hot::MAX_GENERATED_PAGE_BYTES;
use super::public_links::use_public_links;
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::mirror::entries::TableCache;
use crate::mirror::entries::coding::{decode, is_gzip};
use crate::mirror::responses::RewrittenFromStore;
use crate::request::ProxyRequest;
use crate::request::coding::gzip_etag;
use crate::request::mirrored::set_header;

/// A longer compressed page with public links is made for each request. This is about 40 MB of text.
const MAX_PUBLIC_PAGE_BYTES: usize = 6 << 20;

/// Adapts responses to their clients.
#[derive(Debug, Default)]
pub(crate) struct Presenter {
    /// Compressed pages with the links of a public address.
    public_pages: TableCache<Bytes, { 48 << 20 }>,
}

impl Presenter {
    /// Adapts `response` to its client. If that changes a short page that is at hand, buffers the result, so that it can be reused.
    pub(crate) async fn present(
        &self,
        request: &ProxyRequest,
        response: &mut ProxyResponse,
    ) -> Result<(), ProxyError> {
        let (len, stored, generated) = match &response.body {
            ProxyBody::Stored(body) => (Some(body.object.len()), Some(body.object.clone()), None),
            ProxyBody::Bytes(bytes) => (Some(bytes.len() as u64), None, Some(bytes.clone())),
            _ => (None, None, None),
        };
        adapt(request, response);
        let (Some(len), ProxyBody::Stream(body)) = (len, &mut response.body) else {
            return Ok(());
        };
        let headers = response.head.headers_mut();
        let page = if is_gzip(headers) && len <= MAX_PUBLIC_PAGE_BYTES as u64 {
            let mut result = Ok(None);
            let make = async {
                result = read_if_short(body, MAX_PUBLIC_PAGE_BYTES).await;
                let Ok(Some(page)) = &result else { return None };
                Some((page.clone(), page.len()))
            };
            let meta = stored.as_ref().map(Object::meta);
            // Only its bytes identify a generated page.
            let source = (
                meta.map(|meta| &meta.key),
                generated,
                request.route_path(),
                request.node_url(),
                request.public_url(),
            );
            let version = (meta.map(|meta| meta.stored_ms), len, headers.get(ETAG));
            let page = Box::pin(self.public_pages.find_or_make(source, version, make)).await;
            result?.or(page.as_deref().cloned())
        } else {
            read_if_short(body, MAX_GENERATED_PAGE_BYTES).await?
        };
        if let Some(page) = page {
            headers.insert(CONTENT_LENGTH, page.len().into());
            response.body = ProxyBody::Bytes(page);
            if stored.is_some() {
                response.head.extensions_mut().insert(RewrittenFromStore);
            }
        }
        Ok(())
    }
}

fn adapt(request: &ProxyRequest, response: &mut ProxyResponse) {
    let is_not_modified = response.head.status() == StatusCode::NOT_MODIFIED;
    let may_vary = (is_not_modified || is_gzip(response.head.headers()))
        && request
            .cached_resource()
            .is_some_and(|resource| matches!(resource.form, StorageForm::Document(_)));
    use_public_links(response, request);
    if !may_vary {
        return;
    }
    let accepts_gzip = request.accepts_gzip();
    if !accepts_gzip {
        decode(response);
    }
    // A member stores the response, and takes this step for its own clients.
    if request.client.is_member {
        return;
    }
    let headers = response.head.headers_mut();
    // Use one line, because some clients read no other.
    let names = headers.get_all(VARY).iter().flat_map(HeaderValue::to_str);
    let names = names.chain(["accept-encoding"]).collect::<Vec<_>>().join(", ");
    set_header(headers, VARY, names);
    if accepts_gzip && let Some(text_etag) = headers.remove(ETAG) {
        // A 304 confirms the copy that the client has, in either coding.
        let mut etags = gzip_etag(&text_etag).into_iter().chain([text_etag]);
        let etag = etags.find(|etag| !is_not_modified || request.holds_etag(etag));
        headers.extend(etag.map(|etag| (ETAG, etag)));
    }
}

/// Reads `body` if it has at most `max_bytes`. Otherwise it still yields all its bytes.
async fn read_if_short(body: &mut Delivery, max_bytes: usize) -> Result<Option<Bytes>, ProxyError> {
    let mut page = Vec::new();
    while page.len() <= max_bytes {
        let Some(chunk) = body.next().await else {
            return Ok(Some(page.into_boxed_slice().into()));
        };
        page.extend_from_slice(&chunk?);
    }
    let rest = std::mem::replace(body, Delivery::from_bytes(Bytes::new()));
    *body = Delivery::from_stream(stream::iter([Ok(Bytes::from(page))]).chain(rest), None);
    Ok(None)
}
