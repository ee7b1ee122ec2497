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
    /// On the members of the cluster, and this one has not even stored the head.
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
    /// A striped body whose head another member has sent.
    pub(crate) fn striped(head: Stored, stripes: StripeLayout) -> Self {
        Self { head: Arc::new(head), body: CachedBody::Striped(stripes) }
    }

    /// The same body with another head.
    pub(crate) fn with_head(self, head: Stored) -> Self {
        Self { head: Arc::new(head), ..self }
    }

    /// The place in the cache, to renew or replace the response.
    pub(crate) fn entry(&self) -> Option<&StoredResponse> {
        match &self.body {
            CachedBody::Stored(entry) => Some(entry),
            CachedBody::Arriving(_) | CachedBody::Striped(_) => None,
        }
    }

    /// Whether the body is on its way.
    pub(crate) fn is_arriving(&self) -> bool {
        matches!(self.body, CachedBody::Arriving(_))
    }
}

/// The proof that the rules of sharing allow a response to answer one request.
#[derive(Debug)]
pub(crate) struct Grant {
    response: CachedResponse,
    /// For the request that caused the response: the fields of the origin's message, of which some are for no other client.
    client_fields: Option<HeaderMap>,
}

impl Grant {
    /// A response for a request that did not cause it, if the rules of sharing allow that.
    pub(crate) fn shared(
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
        may_share.then(|| Self { response: response.clone(), client_fields: None })
    }

    /// A stale response in place of an origin that has failed, if its age and the rules of sharing allow that.
    pub(crate) fn on_error(
        stale: &CachedResponse,
        request: &ProxyRequest,
        failure: Failure,
    ) -> Option<Self> {
        let now = now();
        let is_usable =
            request.policy().may_serve_on_error(&request.head(), &stale.head, failure, now);
        Self::shared(stale, request, Occasion::Later, now).filter(|_| is_usable)
    }

    /// A kept response of any age in place of an origin that has failed, if the rules of sharing allow that.
    pub(crate) fn kept(stale: &CachedResponse, request: &ProxyRequest) -> Option<Self> {
        // A bucket sees only the node's own key, so all clients count as the one that has fetched it.
        let is_of_bucket = request.route.settings.bucket.is_some();
        let occasion = if is_of_bucket {
            Occasion::Waited(request.head_for(&stale.head))
        } else {
            Occasion::Later
        };
        Self::shared(stale, request, occasion, now())
    }

    /// A response for the request to which the origin has sent or confirmed it, in a message with these fields.
    pub(crate) fn caused(response: CachedResponse, message: HeaderMap) -> Self {
        Self { response, client_fields: Some(message) }
    }

    pub(crate) fn head(&self) -> &Arc<Stored> {
        &self.response.head
    }

    pub(crate) fn body(&self) -> &CachedBody {
        &self.response.body
    }

    /// Turns stored fields into those for this client.
    pub(crate) fn personalize(&self, fields: &mut HeaderMap, request: &ProxyRequest, is_new: bool) {
        // Earlier versions stored the cookies of `public` responses.
        if !request.policy().keep_set_cookie && fields.keys().any(|name| name == SET_COOKIE) {
            fields.remove(SET_COOKIE);
        }
        let Some(client_fields) = &self.client_fields else { return };
        let stored = self.head().headers();
        for (name, value) in client_fields {
            let is_withheld = if name == SET_COOKIE {
                !request.policy().keep_set_cookie || !stored.contains_key(name)
            } else {
                !stored.contains_key(name) && name != CONTENT_RANGE && name != CONTENT_LENGTH
            };
            if is_withheld {
                fields.append(name, value.clone());
            }
        }
        // `Age` would say that the origin did not make the response for this request (RFC 9111 §5.1).
        if is_new && !client_fields.contains_key(AGE) {
            fields.remove(AGE);
        }
    }
}
