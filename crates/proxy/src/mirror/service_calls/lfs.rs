//! Handles Git LFS downloads. Batch responses link to this node, which uses the service's real link when it must fetch an object.
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HOST,
    LOCATION,
};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use serde_json::json;
use straightway_caching::Forward;
use straightway_mirrors::{LFS_JSON, LfsBatch, LfsBatchResponse, LfsObject};

use super::centre_probe::CentreProbes;
use super::lfs_links::{LfsLinkCache, LinkScope};
use super::request_body::{read_all, to_request_body};
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::is_outage;
use crate::mirror::entries::keys::select_headers;
use crate::mirror::responses::refuse;
use crate::origin::service::OriginService;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::set_header;
use crate::route::{PRESENT_NAME_HEADER, Route};
use crate::upstream::refusal::{REFUSAL_HEADER, refusal_in};
use crate::upstream::{
    OriginBody, OriginClient, OriginError, RequestBody, advisory_headers, attribute_to_origin,
    judge_unfollowed,
};

/// Maximum size of a Git LFS batch request. git requests 100 objects per batch (about 10 KB), and the hub accepts up to 1,000.
pub(super) const MAX_BATCH_BYTES: usize = 256 << 10;
const MAX_LINKS_BYTES: usize = 4 << 20;
/// Limits the size of a batch response, which repeats the repository URL and the client's credentials for each object:
/// `objects * (URL length + credentials length)` must not exceed this.
const MAX_REPEATED_BYTES: usize = 1 << 20;
/// Timeout for forwarding a Git LFS batch request. Afterwards the node responds by itself, so that the client can still download cached
/// objects.
const BATCH_TIMEOUT: Duration = Duration::from_secs(4);
/// The headers of the service's error response that are passed on to the client.
const FORWARDED_ERROR_HEADERS: [&str; 5] =
    ["lfs-authenticate", "location", "www-authenticate", "x-error-code", "x-error-message"];

/// Request extension that marks a client without write permission. Git LFS uses the same `POST` for uploads and downloads, so the
/// permission can only be enforced after the body has been read.
#[derive(Debug, Clone, Copy)]
pub struct ReadOnlyClient;

/// Asks a hub for the download links of Git LFS objects, and remembers them.
#[derive(Debug)]
pub(crate) struct LfsClient {
    origins: Arc<OriginService>,
    centre: Arc<CentreProbes>,
    pub(crate) links: LfsLinkCache,
}

impl LfsClient {
    pub(super) fn new(origins: Arc<OriginService>, centre: Arc<CentreProbes>) -> Self {
        Self { origins, centre, links: LfsLinkCache::default() }
    }

    /// Handles a Git LFS batch request for `repository`.
    ///
    /// # Errors
    /// Returns the request body if the batch is not a download. The caller must then forward it to the origin, if the client may write.
    pub(crate) async fn answer_batch(
        &self,
        request: &ProxyRequest,
        repository: &str,
        body: RequestBody,
    ) -> Result<ProxyResponse, RequestBody> {
        let error_response = |status, message: &str| {
            respond(request, status, json!({ "message": message }).to_string())
        };
        let too_long =
            || error_response(StatusCode::PAYLOAD_TOO_LARGE, "ask for fewer objects at a time");
        let Ok(body) = read_all(body, MAX_BATCH_BYTES).await else {
            return Ok(too_long());
        };
        let Some(batch) = LfsBatch::parse_download(&body) else {
            return Err(to_request_body(body));
        };
        let route = &request.route;
        let authorization = request.headers.get(AUTHORIZATION);
        let credentials = authorization
            .or(request.client.token.as_ref())
            .and_then(|credentials| credentials.to_str().ok());
        let url = format!("{}{}{repository}", request.public_url(), route.settings.path);
        if batch.count() * (url.len() + credentials.map_or(0, str::len)) > MAX_REPEATED_BYTES {
            return Ok(too_long());
        }
        let scope = LinkScope { route, repository, client_credentials: authorization };
        // Fetch anonymous links too, because the node later requests each file without credentials to find out whether it is public.
        let anonymous_fetch = async {
            if authorization.is_some() {
                self.fetch_and_cache_links(
                    request,
                    LinkScope { client_credentials: None, ..scope },
                    &batch,
                )
                .await
                .ok_or_log("an anonymous LFS batch has failed at the origin");
            }
        };
        let (response, ()) =
            join(self.fetch_and_cache_links(request, scope, &batch), anonymous_fetch).await;
        let response = response.ok_or_log("an LFS batch has failed at the origin");
        if let Some(message) = response.as_ref().and_then(refusal_in)
            && let Ok(refusal) = refuse(request, &message)
        {
            return Ok(refusal);
        }
        let links = match response.filter(|response| !is_outage(response.status())) {
            Some(response) if !response.status().is_success() => {
                let mut head = Response::new(());
                *head.status_mut() = response.status();
                *head.headers_mut() = select_headers(response.headers(), &FORWARDED_ERROR_HEADERS);
                return Ok(json_response(
                    request,
                    head,
                    json!({ "message": "the hub refuses" }).to_string(),
                ));
            }
            Some(response) => response.into_body(),
            // The service is unavailable. Respond anyway, so that cached objects can still be downloaded. Access is checked when the client
            // follows each link.
            None => None,
        };
        let text = batch.build_response(
            links.as_ref(),
            scope.credentials() == authorization,
            (&url, credentials),
        );
        Ok(respond(request, StatusCode::OK, text))
    }

    /// Sends a Git LFS batch request to the service, and caches the returned download links. An outage leaves the cached links alone.
    async fn fetch_and_cache_links(
        &self,
        request: &ProxyRequest,
        scope: LinkScope<'_>,
        batch: &LfsBatch,
    ) -> Result<Response<Option<LfsBatchResponse>>, OriginError> {
        let mut headers = select_headers(&request.headers, &["user-agent", "via"]);
        headers.extend(scope.credentials().map(|value| (AUTHORIZATION, value.clone())));
        let client = self.origins.client_for(request);
        let pending_response =
            Box::pin(self.send_batch(client, scope.route, scope.repository, batch, headers));
        let response = tokio::time::timeout(BATCH_TIMEOUT, pending_response)
            .await
            .map_err(|_| OriginError::TimedOut)??;
        if !is_outage(response.status()) {
            self.links.update(scope, batch, response.body().as_ref());
        }
        Ok(response)
    }

    /// Requests the download link of one Git LFS object, and returns it as a redirect that also states the digest. `request_headers` holds the
    /// headers of the request for the object.
    pub(crate) async fn locate(
        &self,
        client: &OriginClient,
        route: &Route,
        (repository, object): (&str, LfsObject),
        request_headers: &HeaderMap,
    ) -> Result<Response<OriginBody>, OriginError> {
        let oid = object.oid.clone();
        let batch = LfsBatch::for_object(object);
        let batch_headers =
            select_headers(request_headers, &["authorization", "user-agent", "via"]);
        let (mut head, links) =
            self.send_batch(client, route, repository, &batch, batch_headers).await?.into_parts();
        let mut forwarded_headers = select_headers(&head.headers, &FORWARDED_ERROR_HEADERS);
        forwarded_headers.extend(advisory_headers(&head.headers));
        forwarded_headers.extend(select_headers(
            &head.headers,
            &[REFUSAL_HEADER.as_str(), PRESENT_NAME_HEADER.as_str()],
        ));
        head.headers = forwarded_headers;
        head.headers.remove(LOCATION);
        head.status = match links.as_ref().map(|links| links.link(&oid)) {
            Some(Ok(link)) => set_redirect_headers(&mut head.headers, &oid, link),
            Some(Err(status)) => status,
            None if head.status.as_u16() < 400 => StatusCode::BAD_GATEWAY,
            None => head.status,
        };
        head.headers.insert(CONTENT_LENGTH, 0.into());
        Ok(Response::from_parts(head, OriginBody::empty()))
    }

    /// Sends a Git LFS batch request to the service. The returned body holds the download links, or `None` if the response is unsuccessful or
    /// cannot be parsed.
    async fn send_batch(
        &self,
        client: &OriginClient,
        route: &Route,
        repository: &str,
        batch: &LfsBatch,
        mut headers: HeaderMap,
    ) -> Result<Response<Option<LfsBatchResponse>>, OriginError> {
        let path = format!("{}{}", route.settings.path, LfsBatch::path(repository)).parse();
        let target = route
            .target("", &path.map_err(|error| OriginError::ResponseRejected(Box::new(error)))?);
        let lfs_headers =
            [(ACCEPT, LFS_JSON), (CONTENT_TYPE, LFS_JSON), (ACCEPT_ENCODING, "identity")];
        headers.extend(lfs_headers.map(|(name, text)| (name, HeaderValue::from_static(text))));
        let text = batch.to_json();
        headers.extend([(HOST, target.host), (CONTENT_LENGTH, text.len().into())]);
        let mut request = Request::new(to_request_body(text.into()));
        *request.method_mut() = Method::POST;
        *request.headers_mut() = headers;
        *request.uri_mut() = target.path_and_query.into();
        let mut response = self.centre.send_and_detect_centre(client, route, request).await?;
        judge_unfollowed(route, &mut response);
        let (head, body) = response.into_parts();
        let body = read_all(body, MAX_LINKS_BYTES).await.map_err(OriginError::Broken)?;
        let links = head.status.is_success().then(|| LfsBatchResponse::of(&body)).flatten();
        Ok(Response::from_parts(head, links))
    }
}

/// Builds a redirect to the known download `link` of the Git LFS object `oid`, without contacting the service.
pub(super) fn redirect(
    route: &Route,
    target: &PathAndQuery,
    oid: &str,
    link: &str,
) -> Response<OriginBody> {
    let mut response = Response::new(OriginBody::empty());
    *response.status_mut() = set_redirect_headers(response.headers_mut(), oid, link);
    response.headers_mut().insert(CONTENT_LENGTH, 0.into());
    attribute_to_origin(route, target, response)
}

fn set_redirect_headers(headers: &mut HeaderMap, oid: &str, link: &str) -> StatusCode {
    set_header(headers, LOCATION, link.to_owned());
    set_header(headers, HeaderName::from_static("x-linked-etag"), format!("\"{oid}\""));
    StatusCode::FOUND
}

/// The response to a write by a client that may only read.
pub(super) fn refuse_write(request: &ProxyRequest) -> ProxyResponse {
    let message = "the token allows only downloads; use one that may write";
    respond(request, StatusCode::FORBIDDEN, json!({ "message": message }).to_string())
}

fn respond(request: &ProxyRequest, status: StatusCode, text: String) -> ProxyResponse {
    let mut head = Response::new(());
    *head.status_mut() = status;
    json_response(request, head, text)
}

fn json_response(request: &ProxyRequest, mut head: Response<()>, text: String) -> ProxyResponse {
    let headers = [(CONTENT_TYPE, LFS_JSON), (CACHE_CONTROL, "no-store")];
    head.headers_mut().extend(headers.map(|(name, text)| (name, HeaderValue::from_static(text))));
    let result = CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer);
    ProxyResponse::new(request, head, ProxyBody::Bytes(text.into()), result)
}
