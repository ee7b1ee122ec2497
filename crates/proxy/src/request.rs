//! [`ProxyRequest`], a request for an origin, and [`ProxyResponse`], the result.
use std::sync::Arc;
use std::time::Duration;

use http::header::{
    AUTHORIZATION, CACHE_CONTROL, HeaderMap, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE,
    IF_UNMODIFIED_SINCE, RANGE,
};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::{BodyExt as _, Empty};
use straightway_cache::CacheError;
use straightway_caching::{
    CacheStatus, Failure, Policy, RequestDirectives, RequestHead, Stored, Timestamp,
};
use thiserror::Error;

use crate::collapse::shared_body::Reader;
use crate::peers::FROM_MEMBER;
use crate::route::{Route, Target};
use crate::served::Served;
use crate::store::stored_response::StoredResponse;
use crate::upstream::{OriginBody, OriginError, RequestBody};

/// How long ago an origin may have confirmed a response for clients that waited for that.
const JUST_NOW: Duration = Duration::from_secs(5);

/// A request for an origin, without the parts that belong to the client's connection.
#[derive(Debug, Clone)]
pub struct ProxyRequest {
    pub route: Arc<Route>,
    pub target: Target,
    /// The request target and the host as the client sent them, for another member of the cluster.
    pub asked: OriginalTarget,
    /// Whether another member of the cluster asks, because this one keeps the response.
    pub is_from_member: bool,
    /// Whether the answer depends on nothing but the target and the fields that `Vary` names.
    pub is_plain: bool,
    /// The client's.
    pub version: Version,
    pub method: Method,
    /// The target URI, by which references in responses are resolved. For `GET` and `HEAD`, the one that the client sent.
    pub uri: Uri,
    pub headers: HeaderMap,
    /// The information about the client that is sent to the origin.
    pub extensions: Extensions,
}

/// The request of a client before a route changed it.
#[derive(Debug, Clone)]
pub struct OriginalTarget {
    pub path_and_query: PathAndQuery,
    pub host: HeaderValue,
    /// The token that reading needed here, since the other member asks for one too.
    pub token: Option<HeaderValue>,
}

impl ProxyRequest {
    /// As the caching rules see it.
    pub fn head(&self) -> RequestHead<'_> {
        RequestHead::new(&self.method, &self.uri, &self.headers)
    }

    /// Whether a response fits the selecting fields of the request.
    pub(crate) fn fits(&self, head: &Stored) -> bool {
        self.policy().select(&self.headers, std::slice::from_ref(head)).is_some()
    }

    /// Whether a stored response may stand in for an origin that cannot be reached.
    pub(crate) fn may_be_stale(&self, head: &Stored, now: Timestamp) -> bool {
        self.policy().may_serve_on_error(&self.head(), head, Failure::Unreachable, now)
    }

    /// Whether a response that another client waited for is usable, because it has been confirmed or may be stale for this client too.
    pub(crate) fn accepts(&self, head: &Stored, now: Timestamp) -> bool {
        let confirmed = head.times().validated.is_some_and(|time| now.since(time) < JUST_NOW);
        confirmed || head.freshness().is_fresh(now) || self.may_be_stale(head, now)
    }

    /// Whether the client wants that nothing of the response is stored.
    pub(crate) fn forbids_storing(&self) -> bool {
        self.headers.contains_key(CACHE_CONTROL) && RequestDirectives::of(&self.headers).no_store
    }

    /// Whether a response with this status may be about the client's credentials alone, and not about the stored response.
    pub(crate) fn may_be_refused(&self, status: StatusCode) -> bool {
        self.headers.contains_key(AUTHORIZATION) && status.is_client_error()
    }

    /// Whether a response with this status is an error that clients with other credentials may not get.
    pub(crate) fn is_error_for_one(&self, status: StatusCode) -> bool {
        self.headers.contains_key(AUTHORIZATION)
            && (status.is_client_error() || status.is_server_error())
    }

    /// Whether the client accepts only a cached response.
    pub(crate) fn wants_no_request(&self) -> bool {
        self.headers.contains_key(CACHE_CONTROL)
            && RequestDirectives::of(&self.headers).only_if_cached
    }

    /// Whether the client wants the last bytes, however many there are.
    pub(crate) fn wants_the_end(&self) -> bool {
        let range = self.headers.get(RANGE).map(HeaderValue::as_bytes);
        range.is_some_and(|range| range.starts_with(b"bytes=-")) && self.method == Method::GET
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.route.settings.policy
    }

    /// The request as it goes to the origin, with these fields.
    pub(crate) fn request(&self, headers: HeaderMap, body: RequestBody) -> Request<RequestBody> {
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = Uri::from(self.target.path_and_query.clone());
        *request.headers_mut() = headers;
        request.headers_mut().insert(header::HOST, self.target.host.clone());
        *request.extensions_mut() = self.extensions.clone();
        request
    }

    /// The same request for another member of the cluster.
    pub(crate) fn for_member(&self, headers: &HeaderMap) -> Request<RequestBody> {
        let mut request = self.request(headers.clone(), no_body());
        *request.uri_mut() = Uri::from(self.asked.path_and_query.clone());
        request.headers_mut().insert(header::HOST, self.asked.host.clone());
        request.headers_mut().insert(FROM_MEMBER, HeaderValue::from_static("1"));
        if let Some(token) = &self.asked.token {
            request.headers_mut().insert(header::AUTHORIZATION, token.clone());
        }
        request
    }

    /// The fields with which the whole response is asked for.
    pub(crate) fn whole_headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        headers.remove(RANGE);
        headers.remove(IF_RANGE);
        headers
    }

    /// The request of a client that has nothing of the response yet.
    pub(crate) fn without_conditions(&self) -> Self {
        let mut question = self.clone();
        for name in [IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
            question.headers.remove(name);
        }
        question
    }

    /// Where the range begins that the client wants; `None` if it wants everything, the end, or several ranges.
    pub(crate) fn begins_at(&self) -> Option<u64> {
        let range = self.headers.get(RANGE)?.to_str().ok()?;
        let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
        let is_whole = first == "0" && last.is_empty();
        let is_one = last.bytes().all(|byte| byte.is_ascii_digit());
        if is_one && !is_whole && self.method == Method::GET { first.parse().ok() } else { None }
    }

    /// The request for the piece of `len` bytes in which the client's range begins.
    pub(crate) fn for_piece(&self, at: u64, len: u64) -> Option<Self> {
        let start = at / len * len;
        let range = format!("bytes={start}-{}", start.checked_add(len)? - 1);
        let mut question = self.clone();
        question.headers.remove(IF_RANGE);
        question.headers.insert(RANGE, HeaderValue::try_from(range).ok()?);
        Some(question)
    }
}

/// A body without bytes.
pub(crate) fn no_body() -> RequestBody {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// The response for a client.
pub enum ProxyResponse {
    /// A stored response.
    Stored(StoredResponse, CacheResult),
    /// A response that is being stored while it arrives. The reader stands at its beginning: if it turns out that the response cannot be
    /// stored, no byte is lost before the client reads. The client that caused the question also gets the fields as the origin sent them,
    /// since some are not stored.
    Arriving(Reader, Option<HeaderMap>, CacheResult),
    /// A response for this client alone.
    Passing(Box<Response<OriginBody>>, CacheResult),
}

/// How a reply came about.
#[derive(Debug, Clone, Copy)]
pub struct CacheResult {
    /// For the client.
    pub status: CacheStatus,
    /// For the operator.
    pub served: Served,
}

/// Why there is no reply.
#[derive(Debug, Clone, Error)]
pub enum ProxyError {
    /// No origin answered.
    #[error(transparent)]
    Origin(#[from] Arc<OriginError>),
    /// The stored response may not be used unless an origin confirms it, and none answered.
    #[error("the stored response cannot be confirmed: {0}")]
    Unconfirmed(Arc<OriginError>),
    /// The client wants a stored response, and there is none.
    #[error("nothing is stored, and the request has Cache-Control: only-if-cached")]
    NotStored,
    /// The node is being stopped.
    #[error("the node is being stopped")]
    Ending,
    /// The cache failed.
    #[error(transparent)]
    Cache(Arc<CacheError>),
}

impl From<CacheError> for ProxyError {
    fn from(error: CacheError) -> Self {
        Self::Cache(Arc::new(error))
    }
}

impl From<OriginError> for ProxyError {
    fn from(error: OriginError) -> Self {
        Self::Origin(Arc::new(error))
    }
}
