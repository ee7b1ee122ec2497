//! Forwards read-only `POST` requests, such as the hub's `paths-info`. Their responses are not cached.
use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, SET_COOKIE};
use http::{HeaderValue, Method};
use straightway_caching::Forward;
use straightway_mirrors::{DocumentFilter, HIDE_XET, Rewriter};

use super::keys::select_headers;
use super::service::MirrorService;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::error::ProxyError;
use crate::origin::response::RequestHadBody;
use crate::origin::service::FirstHop;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::upstream::RequestBody;

/// The client request headers that are forwarded to the service. Other headers could make the service perform a different operation with
/// the route's credentials.
const FORWARDED_HEADERS: [&str; 8] = [
    "accept",
    "authorization",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "user-agent",
    "via",
];

/// Whether `request` is a read-only `POST`, which [`MirrorService::query`] handles.
pub(crate) fn is_query(request: &ProxyRequest) -> bool {
    request.route.is_read_only_post(&request.method, request.original.path_and_query.path())
}

impl MirrorService {
    /// Forwards a read-only `POST` to the service. Uses the route's credentials if the client sent none.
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
        let bodies = &self.bodies;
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
