//! [`XetMirrorClient`]: translates Xet requests into ordinary mirror requests.
use std::ops::Range;
use std::sync::Arc;

use http::header::{AUTHORIZATION, ETAG, IF_MATCH, LOCATION, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use straightway_mirrors::{ListingScanner, XetFile, XetRevision};

use super::ticket::TicketCredentials;
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::error::ProxyError;
use crate::extent::content_range_of;
use crate::mirror::entries::fields::is_outage;
use crate::mirror::entries::keys::select_headers;
use crate::mirror::entries::{StepSource, read_to_vec};
use crate::mirror::server_handle::{ServerHandle, Stage};
use crate::ranges::range_header;
use crate::reason::Reason;
use crate::request::mirrored::REQUESTER_VERIFIES_HEADER;
use crate::request::{ClientInfo, ProxyRequest};
use crate::upstream::{OriginError, advisory_headers};

/// Maximum number of file list pages to search for a Xet hash.
const MAX_PAGES: usize = 1000;
/// The headers of the hub's error response that are passed on to the client.
const FORWARDED_ERROR_HEADERS: [&str; 3] = ["www-authenticate", "x-error-code", "x-error-message"];

/// Why a Xet request fails.
#[derive(Debug)]
pub(super) enum XetError {
    /// The node refuses the request, with this status and reason.
    Refused(StatusCode, &'static str),
    /// The mirror answered with an error. Holds its status, the headers to pass to the client, and the reason.
    Mirror(StatusCode, HeaderMap, &'static str),
    Failed(ProxyError),
}

impl XetError {
    pub(super) const UNKNOWN_FILE: Self =
        Self::Refused(StatusCode::NOT_FOUND, "the token opens no file with this hash");
    const UNREADABLE_LIST: Self = Self::Refused(
        StatusCode::BAD_GATEWAY,
        "a page of the hub's list is too long, or broke off",
    );
}

impl From<ProxyError> for XetError {
    fn from(error: ProxyError) -> Self {
        Self::Failed(error)
    }
}

/// Makes mirror requests with the credentials embedded in a client's Xet token.
pub(super) struct XetMirrorClient<'a> {
    pub(super) server: &'a ServerHandle,
    pub(super) request: &'a ProxyRequest,
    pub(super) login: TicketCredentials,
}

/// A stream of a file's bytes, with its start offset.
pub(super) struct FilePart {
    pub(super) body: Delivery,
    /// The offset of the body's first byte, which may lie before the range that was asked for.
    pub(super) start: u64,
    pub(super) result: CacheResult,
}

impl XetMirrorClient<'_> {
    /// Fetches the metadata of the file at `target`, relative to the mirror's route. Fails if the client may not read the file.
    pub(super) async fn fetch_metadata(&self, target: &str) -> Result<XetFile, XetError> {
        let response = self.send_request(Method::HEAD, target, HeaderMap::new()).await?;
        let path = target.split('?').next().unwrap_or(target);
        XetFile::of(path, response.head.headers()).ok_or(XetError::UNKNOWN_FILE)
    }

    /// Finds the large file with the Xet hash `hash` in `revision`. If `hash` is `None`, returns the first large file on the first page of
    /// the file list.
    pub(super) async fn find(
        &self,
        revision: &XetRevision,
        hash: Option<&str>,
    ) -> Result<XetFile, XetError> {
        let XetRevision { repository, name } = revision;
        let mut next_page = Some(repository.list_path(name));
        for _ in 0..if hash.is_some() { MAX_PAGES } else { 1 } {
            let Some(target) = next_page else { break };
            let response = self.send_request(Method::GET, &target, HeaderMap::new()).await?;
            next_page = repository
                .next_page(name, response.head.headers())
                .filter(|next_page| *next_page != target);
            let page = read_to_vec(response, ListingScanner::MAX_PAGE_BYTES).await;
            let page = page.map_err(|_| XetError::UNREADABLE_LIST)?;
            if let Some((path, sha256)) = revision.find(&page, hash) {
                // Check that the file still has the listed hash, because the branch may have moved since its file list was cached.
                let file =
                    Some(self.fetch_metadata(&path).await?).filter(|file| file.has_hash(&sha256));
                return file.ok_or(XetError::UNKNOWN_FILE);
            }
            tokio::task::yield_now().await;
        }
        Err(XetError::UNKNOWN_FILE)
    }

    /// Starts reading the file version whose `ETag` is `etag`. If `range` is `None`, the body is verified and ends with an error on a
    /// digest mismatch.
    pub(super) async fn read(
        &self,
        target: &str,
        etag: &str,
        range: Option<&Range<u64>>,
    ) -> Result<FilePart, XetError> {
        let mut headers =
            HeaderMap::from_iter([(REQUESTER_VERIFIES_HEADER, HeaderValue::from_static("1"))]);
        headers.extend(etag.try_into().ok().map(|etag| (IF_MATCH, etag)));
        headers.extend(range.map(|range| (RANGE, range_header(range))));
        let ProxyResponse { head, body, result } =
            self.send_request(Method::GET, target, headers).await?;
        let content_range = content_range_of(head.status(), head.headers());
        // Check the `ETag`, because during an outage the mirror may fall back to another version of the file.
        let is_same_version = head.headers().get(ETAG).is_some_and(|value| value == etag);
        let body = body
            .into_delivery()
            .filter(|_| is_same_version)
            .ok_or(ProxyError::from(OriginError::Replaced))?;
        Ok(FilePart {
            body,
            start: content_range.map_or(0, |content_range| content_range.bytes().start),
            result,
        })
    }

    /// Sends a request to the mirror with the credentials from the client's Xet token. Fails unless the status is 2xx.
    async fn send_request(
        &self,
        method: Method,
        target: &str,
        mut headers: HeaderMap,
    ) -> Result<ProxyResponse, XetError> {
        let route = &self.request.route;
        let (host, _) = self.request.client_url();
        let sensitive_value = |text: &Option<String>| {
            let mut value = HeaderValue::from_bytes(text.as_ref()?.as_bytes()).ok()?;
            value.set_sensitive(true);
            Some(value)
        };
        headers.extend(sensitive_value(&self.login.at_hub).map(|login| (AUTHORIZATION, login)));
        headers.extend(select_headers(&self.request.headers, &["via"]));
        let client = ClientInfo {
            token: sensitive_value(&self.login.at_node),
            is_member: false,
            // Request a copy of the body, because this thread reads the bytes and must not access the memory-mapped cache file.
            takes_mapped: false,
            ..self.request.client.clone()
        };
        let method = &method;
        let headers = &headers;
        let client = &client;
        let get = move |uri: Option<Uri>| async move {
            let (uri, preset) = uri.zip(self.request.preset()).ok_or(XetError::UNKNOWN_FILE)?;
            let method = method.clone();
            let headers = headers.clone();
            let client = client.clone();
            let request = ProxyRequest::new(route.clone(), host, method, uri, headers, client);
            Ok::<_, XetError>(
                self.server
                    .serve_from(Stage::Rules(StepSource::Cache), &Arc::new(request), preset)
                    .await?,
            )
        };
        let mut response = get(format!("{}{target}", route.settings.path).parse().ok()).await?;
        // If the branch has moved, the mirror redirects to the file's path in a specific commit. Follow that redirect.
        if response.head.status() == StatusCode::TEMPORARY_REDIRECT {
            let location =
                response.head.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            let location = location.filter(|location| location.starts_with(&route.settings.path));
            let location = location.and_then(|location| location.parse().ok());
            response = get(location).await?;
        }
        match response.head.status() {
            status if status.is_success() => Ok(response),
            status => {
                let mut headers = select_headers(response.head.headers(), &FORWARDED_ERROR_HEADERS);
                headers.extend(advisory_headers(response.head.headers()));
                let message = if response.result.reason == Some(Reason::Denied) {
                    "the node's allow or deny rules refuse the file"
                } else if is_outage(status) {
                    "the file cannot be fetched from the hub now"
                } else {
                    "the hub refuses the file"
                };
                Err(XetError::Mirror(status, headers, message))
            }
        }
    }
}
