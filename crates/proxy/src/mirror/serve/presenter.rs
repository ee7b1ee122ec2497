//! The last step of a mirror's answer, which gives a document the links, the coding and the `ETag` for its client.
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_LENGTH, ETAG, VARY};
use http::{HeaderValue, StatusCode};
use straightway_cache::Object;
use straightway_mirrors::StorageForm;
use tokio::time::{Instant, timeout_at};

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
/// A client gets nothing while its page is buffered, so a slower one is streamed to each.
const MAX_BUFFERING_TIME: Duration = Duration::from_secs(3);

/// Adapts responses to their clients.
#[derive(Debug, Default)]
pub(crate) struct Presenter {
    /// Compressed pages with the links of a public address. `None` if each client has to make its own.
    public_pages: TableCache<Option<Bytes>, { 48 << 20 }>,
}

/// A body that other clients may get too.
enum PageSource {
    Stored(Object),
    Generated(Bytes),
    /// The number of a running download.
    Arriving(u64),
}

impl PageSource {
    fn of(body: &ProxyBody) -> Option<Self> {
        match body {
            ProxyBody::Stored(body) => Some(Self::Stored(body.object.clone())),
            ProxyBody::Bytes(bytes) => Some(Self::Generated(bytes.clone())),
            ProxyBody::Stream(body) => body.download_id.map(Self::Arriving),
            ProxyBody::Empty | ProxyBody::Unsatisfiable(_) => None,
        }
    }

    fn is_too_long(&self) -> bool {
        match self {
            Self::Stored(object) => object.len() > MAX_PUBLIC_PAGE_BYTES as u64,
            Self::Generated(bytes) => bytes.len() > MAX_PUBLIC_PAGE_BYTES,
            Self::Arriving(_) => false,
        }
    }

    /// What tells this page from others, and its version from earlier ones.
    fn identity(&self) -> (impl Hash, impl Hash) {
        match self {
            Self::Stored(object) => {
                let meta = object.meta();
                ((Some(&meta.key), None, None), Some((meta.stored_ms, object.len())))
            }
            Self::Generated(bytes) => ((None, Some(bytes), None), None),
            Self::Arriving(id) => ((None, None, Some(id)), None),
        }
    }
}

impl Presenter {
    /// Adapts `response` to its client. If that changes a short page, buffers the result, so that it can be reused.
    pub(crate) async fn present(
        &self,
        request: &ProxyRequest,
        response: &mut ProxyResponse,
    ) -> Result<(), ProxyError> {
        let source = PageSource::of(&response.body);
        adapt(request, response);
        let (Some(source), ProxyBody::Stream(body)) = (source, &mut response.body) else {
            return Ok(());
        };
        let is_unchanged = body.download_id.is_some();
        let headers = response.head.headers_mut();
        let page = if is_gzip(headers) && !is_unchanged && !source.is_too_long() {
            Box::pin(self.compress_once(request, &source, headers.get(ETAG), body)).await?
        } else if matches!(source, PageSource::Arriving(_)) {
            None
        } else {
            read_if_short(body, MAX_GENERATED_PAGE_BYTES).await?
        };
        if let Some(page) = page {
            headers.insert(CONTENT_LENGTH, page.len().into());
            response.body = ProxyBody::Bytes(page);
            if matches!(source, PageSource::Stored(_)) {
                response.head.extensions_mut().insert(RewrittenFromStore);
            }
        }
        Ok(())
    }

    /// Returns the page that `body` makes from `source`, and reads `body` only if no other client has made it. After `None`, `body` still
    /// yields all its bytes.
    async fn compress_once(
        &self,
        request: &ProxyRequest,
        source: &PageSource,
        etag: Option<&HeaderValue>,
        body: &mut Delivery,
    ) -> Result<Option<Bytes>, ProxyError> {
        let mut result = Ok(None);
        let make = async {
            result = read_if_short(body, MAX_PUBLIC_PAGE_BYTES).await;
            match &result {
                Ok(page) => Some((page.clone(), page.as_ref().map_or(0, Bytes::len))),
                // Otherwise its readers would wait for a failing service one after another.
                Err(_) => matches!(source, PageSource::Arriving(_)).then_some((None, 0)),
            }
        };
        let (page, version) = source.identity();
        let page = (page, request.route_path(), request.node_url(), request.public_url());
        let shared = self.public_pages.find_or_make(page, (version, etag), make).await;
        Ok(result?.or_else(|| shared.as_deref()?.clone()))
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

/// Reads `body` if it has at most `max_bytes`, and ends within [`MAX_BUFFERING_TIME`]. Otherwise it still yields all its bytes.
async fn read_if_short(body: &mut Delivery, max_bytes: usize) -> Result<Option<Bytes>, ProxyError> {
    let mut page = Vec::new();
    let deadline = Instant::now() + MAX_BUFFERING_TIME;
    while page.len() <= max_bytes
        && let Ok(chunk) = timeout_at(deadline, body.next()).await
    {
        let Some(chunk) = chunk else {
            return Ok(Some(page.into_boxed_slice().into()));
        };
        page.extend_from_slice(&chunk?);
    }
    let rest = std::mem::replace(body, Delivery::from_bytes(Bytes::new()));
    *body = Delivery::from_stream(stream::iter([Ok(Bytes::from(page))]).chain(rest), None);
    Ok(None)
}
