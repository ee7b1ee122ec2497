//! Forwards read-only `POST` requests, such as the hub's `paths-info`. Their responses are not cached.
use std::sync::Arc;

use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, SET_COOKIE,
};
use http::{HeaderValue, Method};
use straightway_caching::Forward;
use straightway_mirrors::{DocumentFilter, HIDE_XET, ReadOnlyPost, Rewriter};

use super::client::ServiceClient;
use super::lfs::{MAX_BATCH_BYTES, refuse_write};
use super::request_body::{read_all, to_request_body};
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::error::ProxyError;
use crate::mirror::entries::keys::select_headers;
use crate::origin::response::RequestHadBody;
use crate::origin::service::FirstHop;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::upstream::RequestBody;

/// The client request headers that are forwarded to the service. Other headers could make the service perform a different operation, as
/// `X-HTTP-Method-Override` does.
const FORWARDED_HEADERS: [&str; 10] = [
    "accept",
    "accept-encoding",
    "authorization",
    "content-encoding",
    "content-length",
    "content-type",
    "git-protocol",
    "host",
    "user-agent",
    "via",
];

/// Whether `request` is a hub's `paths-info`, which [`ServiceClient::query`] handles.
pub(crate) fn is_query(request: &ProxyRequest) -> bool {
    request.route.read_only_post(&request.method, request.original.path_and_query.path())
        == Some(ReadOnlyPost::PathsInfo)
}

impl ServiceClient {
    /// Forwards the `POST` of a client that may only read, or refuses it if its body may write. Never uses the route's credentials, and
    /// invalidates no stored response.
    pub(crate) async fn forward_for_reader(
        &self,
        request: &Arc<ProxyRequest>,
        post: ReadOnlyPost<'_>,
        mut body: RequestBody,
    ) -> Result<ProxyResponse, ProxyError> {
        let mut headers = select_headers(&request.forwarded_headers(), &FORWARDED_HEADERS);
        if post != ReadOnlyPost::Plain {
            let sent = read_all(body, MAX_BATCH_BYTES).await.ok();
            let Some((media_type, text)) = sent.and_then(|sent| post.checked_body(&sent)) else {
                return Ok(refuse_write(request));
            };
            headers.remove(CONTENT_ENCODING);
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
            headers.insert(CONTENT_LENGTH, text.len().into());
            body = to_request_body(text.into());
        }
        let outgoing = request.to_origin(Method::POST, headers, body);
        let mut response = self.entries.origins.send(request, outgoing, FirstHop::Origin).await?;
        response.head.extensions.insert(RequestHadBody);
        let result = CacheResult::bypass(Forward::Bypass, Reason::Method);
        Ok(ProxyResponse::pass_through(&self.entries.bodies, request, response, result))
    }

    /// Forwards `paths-info` to the hub. Uses the route's credentials if the client sent none.
    pub(crate) async fn query(
        &self,
        request: &Arc<ProxyRequest>,
        body: RequestBody,
    ) -> Result<ProxyResponse, ProxyError> {
        let mut headers = select_headers(&request.forwarded_headers(), &FORWARDED_HEADERS);
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if let Some(credentials) = &request.route.settings.credentials {
            headers.entry(AUTHORIZATION).or_insert_with(|| credentials.clone());
        }
        let bodies = &self.entries.bodies;
        let outgoing = request.to_origin(Method::POST, headers, body);
        let mut response = bodies.origins.send(request, outgoing, FirstHop::Origin).await?;
        response.head.extensions.insert(RequestHadBody);
        let headers = &mut response.head.headers;
        // Show Xet hashes to a client with its own credentials. Only such a client can commit, and a commit that copies a file needs the
        // file's Xet hash.
        let may_commit = request.headers.contains_key(AUTHORIZATION);
        if !may_commit
            && response.head.status.is_success()
            && !headers.contains_key(CONTENT_ENCODING)
        {
            headers.remove(CONTENT_LENGTH);
            let rewriter = Rewriter::new(HIDE_XET, "", Box::new(|_| None));
            let rewriter = rewriter.skip_files_above(request.route.xet_threshold());
            response.body = response.body.filtered(DocumentFilter::new(false, Some(rewriter)));
        }
        let result = CacheResult::bypass(Forward::Bypass, Reason::Method);
        let mut response = ProxyResponse::pass_through(bodies, request, response, result);
        // Remove cookies, because they may belong to a session of the route's credentials, not the client's.
        response.head.headers_mut().remove(SET_COOKIE);
        Ok(response)
    }
}
