//! [`Grant`]: the proof that a response may answer a request. Nothing in the cache or in flight is sent without one.
use std::sync::Arc;

use http::header::{AGE, CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, SET_COOKIE};
use straightway_caching::{Failure, Occasion, Stored, Timestamp};

use crate::request::ProxyRequest;
use crate::request::stripe::StripeLayout;
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::responses::now;
use crate::store::stored_response::StoredResponse;

/// A response that more than one client may want. Only a [`Grant`] gives access to its body.
#[derive(Debug, Clone)]
pub(crate) struct CachedResponse {
    pub(crate) head: Arc<Stored>,
    body: CachedBody,
}

/// Where the body of a [`CachedResponse`] is.
#[derive(Debug, Clone)]
pub(crate) enum CachedBody {
    Stored(StoredResponse),
    Arriving(Arc<SharedBody>),
    /// The body is spread across cluster members. This member has not stored the response head.
    Striped(StripeLayout),
}

impl CachedBody {
    /// The length in bytes, if it is known.
    pub(crate) fn len(&self) -> Option<u64> {
        match self {
            Self::Stored(entry) => Some(entry.len()),
            Self::Arriving(body) => body.len,
            Self::Striped(stripes) => Some(stripes.len),
        }
    }
}

impl From<StoredResponse> for CachedResponse {
    fn from(entry: StoredResponse) -> Self {
        Self { head: entry.head.clone(), body: CachedBody::Stored(entry) }
    }
}

impl From<Arc<SharedBody>> for CachedResponse {
    fn from(body: Arc<SharedBody>) -> Self {
        Self { head: body.head.clone(), body: CachedBody::Arriving(body) }
    }
}

impl AsRef<Stored> for CachedResponse {
    fn as_ref(&self) -> &Stored {
        &self.head
    }
}

impl CachedResponse {
    /// Creates a response from headers sent by another member, for a body whose slices are spread across the cluster.
    pub(crate) fn striped(head: Stored, stripes: StripeLayout) -> Self {
        Self { head: Arc::new(head), body: CachedBody::Striped(stripes) }
    }

    /// Replaces the response's status and headers with `head`, keeping the body.
    pub(crate) fn with_head(self, head: Stored) -> Self {
        Self { head: Arc::new(head), ..self }
    }

    /// Returns the cache entry, for updating or replacing the response. `None` if the response is not stored here.
    pub(crate) fn entry(&self) -> Option<&StoredResponse> {
        match &self.body {
            CachedBody::Stored(entry) => Some(entry),
            CachedBody::Arriving(_) | CachedBody::Striped(_) => None,
        }
    }

    /// Whether the body is read from an origin download, which may have finished by now, rather than from a cache entry.
    pub(crate) fn is_arriving(&self) -> bool {
        matches!(self.body, CachedBody::Arriving(_))
    }
}

/// Proof that the HTTP caching rules allow a response to be served to one request.
#[derive(Debug)]
pub(crate) struct Grant {
    response: CachedResponse,
    /// The origin's full response headers, including private ones such as `Set-Cookie`. Set only for the request that caused the fetch.
    fetcher_headers: Option<HeaderMap>,
}

impl Grant {
    /// Permits serving `response`, which was fetched for another request, to `request`. Returns `None` if the caching rules forbid sharing
    /// it.
    pub(crate) fn for_shared(
        response: &CachedResponse,
        request: &ProxyRequest,
        occasion: Occasion<'_>,
        now: Timestamp,
    ) -> Option<Self> {
        let may_share = request.policy().may_share(
            &response.head,
            &request.head_for(&response.head),
            occasion,
            now,
        );
        may_share.then(|| Self { response: response.clone(), fetcher_headers: None })
    }

    /// Permits serving the `stale` response after an origin failure. Returns `None` if its age or the caching rules forbid that.
    pub(crate) fn on_error(
        stale: &CachedResponse,
        request: &ProxyRequest,
        failure: Failure,
    ) -> Option<Self> {
        let now = now();
        let is_usable =
            request.policy().may_serve_on_error(&request.head(), &stale.head, failure, now);
        Self::for_shared(stale, request, Occasion::Later, now).filter(|_| is_usable)
    }

    /// Permits serving a kept (eviction-protected) response of any age after an origin failure. Returns `None` if the caching rules forbid
    /// sharing it.
    pub(crate) fn for_kept(stale: &CachedResponse, request: &ProxyRequest) -> Option<Self> {
        // On an S3 bucket route, treat every client as if it had fetched the response itself. The bucket sees only the node's access key,
        // so it answers all clients alike.
        let is_bucket_route = request.route.settings.bucket.is_some();
        let occasion = if is_bucket_route {
            Occasion::Waited(request.head_for(&stale.head))
        } else {
            Occasion::Later
        };
        Self::for_shared(stale, request, occasion, now())
    }

    /// Permits serving `response` to the request that fetched or revalidated it. `origin_headers` comes from the origin's response.
    pub(crate) fn for_fetcher(response: CachedResponse, origin_headers: HeaderMap) -> Self {
        Self { response, fetcher_headers: Some(origin_headers) }
    }

    pub(crate) fn head(&self) -> &Arc<Stored> {
        &self.response.head
    }

    pub(crate) fn body(&self) -> &CachedBody {
        &self.response.body
    }

    /// Adapts the stored headers in `headers` to this client. Private headers, such as cookies, go only to the client that caused the
    /// fetch. On a cache miss (`is_miss`), that client gets an `Age` header only if the origin sent one.
    pub(crate) fn personalize(
        &self,
        headers: &mut HeaderMap,
        request: &ProxyRequest,
        is_miss: bool,
    ) {
        // Strip stored cookies, because entries that older releases cached may contain the cookies of `public` responses.
        if !request.policy().keep_set_cookie && headers.keys().any(|name| name == SET_COOKIE) {
            headers.remove(SET_COOKIE);
        }
        let Some(fetcher_headers) = &self.fetcher_headers else { return };
        let stored_headers = self.head().headers();
        for (name, value) in fetcher_headers {
            let is_withheld = if name == SET_COOKIE {
                !request.policy().keep_set_cookie || !stored_headers.contains_key(name)
            } else {
                !stored_headers.contains_key(name)
                    && name != CONTENT_RANGE
                    && name != CONTENT_LENGTH
            };
            if is_withheld {
                headers.append(name, value.clone());
            }
        }
        // Omit `Age` from a new response. The header would imply that the origin did not generate the response for this request (RFC 9111
        // §5.1).
        if is_miss && !fetcher_headers.contains_key(AGE) {
            headers.remove(AGE);
        }
    }
}
