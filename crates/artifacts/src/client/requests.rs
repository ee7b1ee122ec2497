//! The requests of `warm`, and what their answers say about the cache.
use std::time::{Duration, UNIX_EPOCH};

use futures_util::StreamExt as _;
use http::header::{
    ACCEPT, AUTHORIZATION, AsHeaderName, CONTENT_LENGTH, CONTENT_TYPE, ETAG, LINK, LOCATION,
    USER_AGENT, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use straightway_caching::{CACHE_STATUS, Timestamp, resolve_reference};
use straightway_mirrors::Preset;
use straightway_mirrors::lock::IndexLocation;
use straightway_proxy::explain::{
    CHECK_COMMAND, CheckReport, CheckedResponse, EXPLAIN_HEADER, WITH_SIZES_HEADER,
};
use straightway_proxy::extent::is_partial;
use straightway_proxy::keep::WARM_TO_REPLACE;
use straightway_proxy::{
    BucketPage, HIDDEN_FAILURE_HEADER, Reason, WARM_FOR_ANY_HOST, WARM_HEADER, is_over_allowance,
    retry_after_secs,
};

use super::error::{WarmError, display_path};
use super::transport::{
    BUCKET_QUERY_PREFIX, INDEX_QUERY_PREFIX, MIRROR_PATH_HEADER, MIRROR_QUERY_PREFIX, NodeReply,
    TRANSIENT_HEADER, Transport,
};

/// Maximum number of bytes read from an error response or a cache check report.
const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Maximum number of bytes read from one page of a bucket listing.
const MAX_PAGE_BYTES: usize = 16 << 20;
/// Maximum length of an index URL about which the node is asked, so that the question fits into a header.
const MAX_INDEX_URL_BYTES: usize = 2048;
const MAX_REDIRECTS: usize = 10;
/// Maximum number of retries when the node's per-client rate limit rejects a request.
const MAX_RATE_LIMIT_RETRIES: usize = 60;
/// Maximum `Retry-After`, in seconds, that `warm` waits for when the node's rate limit rejects a request.
const MAX_RETRY_AFTER_SECS: u64 = 10;
const USER_AGENT_VALUE: &str = concat!("straightway/", env!("CARGO_PKG_VERSION"));

/// A request as a real client would send it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ClientRequest {
    pub(crate) method: Method,
    /// The path, with its query.
    pub(crate) path: String,
    pub(crate) accept: Option<&'static str>,
    pub(crate) login: Option<HeaderValue>,
    /// Whether the node should cache the response in a form that it can serve under any of its host names. This matters for documents that
    /// contain the node's own URL.
    pub(crate) is_for_any_host: bool,
    /// Whether the service's bytes may replace those of a kept file.
    pub(crate) replaces_kept: bool,
}

/// Whether a response was a cache hit, newly cached, or not cached, according to its `Cache-Status` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheOutcome {
    Present,
    Fetched,
    NotStored(Option<Reason>),
}

/// A summary of a completely received response.
#[derive(Debug, Clone)]
pub(crate) struct ResponseSummary {
    /// The final request, after following any redirects.
    pub(crate) request: ClientRequest,
    pub(crate) outcome: CacheOutcome,
    /// The length of the body that was received.
    pub(crate) body_len: u64,
    /// Whether the node has answered in place of its service.
    pub(crate) is_substitute: bool,
    etag: Option<String>,
}

/// A successful response, whose body is yet to be read.
pub(crate) struct OpenResponse {
    request: ClientRequest,
    reply: NodeReply,
}

/// Sends the requests of `warm` to one node.
#[derive(Clone, Copy)]
pub(crate) struct WarmClient<'a>(pub(crate) &'a dyn Transport);

impl ClientRequest {
    pub(crate) fn get(path: String, login: Option<&HeaderValue>) -> Self {
        Self {
            method: Method::GET,
            path,
            accept: None,
            login: login.cloned(),
            is_for_any_host: false,
            replaces_kept: false,
        }
    }

    fn headers(&self) -> HeaderMap {
        let mut headers =
            HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_static(USER_AGENT_VALUE))]);
        let warming_value = match self {
            Self { is_for_any_host: true, .. } => WARM_FOR_ANY_HOST,
            Self { replaces_kept: true, .. } => WARM_TO_REPLACE,
            _ => "?1",
        };
        headers.insert(WARM_HEADER, HeaderValue::from_static(warming_value));
        headers.extend(self.accept.map(|accept| (ACCEPT, HeaderValue::from_static(accept))));
        headers.extend(self.login.clone().map(|login| (AUTHORIZATION, login)));
        headers
    }
}

impl ResponseSummary {
    /// Whether the `Cache-Status` header reported the response as cached or being cached.
    pub(crate) fn is_reported_stored(&self) -> bool {
        !matches!(self.outcome, CacheOutcome::NotStored(_))
    }

    /// Whether `stored` is the response that was received, rather than an older version that the cache failed to replace.
    pub(crate) fn matches(&self, stored: &CheckedResponse) -> bool {
        match self.etag.as_ref().zip(stored.etag.as_ref()) {
            Some((received_etag, stored_etag)) => received_etag == stored_etag,
            None if !self.is_reported_stored() => {
                self.request.method == Method::HEAD || stored.len == Some(self.body_len)
            }
            None => true,
        }
    }
}

impl OpenResponse {
    /// Returns the response's `Content-Length`, if present.
    pub(crate) fn len(&self) -> Option<u64> {
        header_str(self.reply.headers(), CONTENT_LENGTH)?.parse().ok()
    }

    pub(crate) fn header(&self, name: http::HeaderName) -> Option<&str> {
        header_str(self.reply.headers(), name)
    }

    /// The service's failure, if the node has answered in its place.
    pub(crate) fn hidden_failure(&self) -> Option<WarmError> {
        let (status, wait_secs) =
            header_str(self.reply.headers(), HIDDEN_FAILURE_HEADER)?.split_once(' ')?;
        let status = service_status(status.parse().ok()?, self.reply.headers());
        Some(WarmError::Refused {
            path: display_path(&self.request.path),
            status,
            detail: cause_of_wait(status).to_owned(),
            retry_after: Some(Duration::from_secs(wait_secs.parse().ok()?)),
        })
    }

    /// Reads the body, passing each chunk to `on_chunk`. Returns a summary of the response and its headers.
    pub(crate) async fn read(
        self,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), WarmError>,
    ) -> Result<(ResponseSummary, HeaderMap), WarmError> {
        let (head, mut body) = self.reply.into_parts();
        let mut body_len = 0;
        while let Some(chunk) = body.next().await.transpose()? {
            body_len += chunk.len() as u64;
            on_chunk(&chunk)?;
        }
        let outcome = parse_cache_outcome(&head.headers);
        // The node makes a page in place of one that the service has deleted. A check asks no service, and so finds the stored one.
        let is_substitute = parse_reason(&head.headers) == Some(Reason::OriginError);
        let etag =
            if is_substitute { None } else { header_str(&head.headers, ETAG).map(Into::into) };
        Ok((
            ResponseSummary { request: self.request, outcome, body_len, is_substitute, etag },
            head.headers,
        ))
    }
}

impl WarmClient<'_> {
    /// Sends a request and follows redirects within the node. Fails unless the final response is successful.
    pub(crate) async fn open(
        self,
        initial_request: &ClientRequest,
    ) -> Result<OpenResponse, WarmError> {
        let path = &initial_request.path;
        let mut request = initial_request.clone();
        for _ in 0..=MAX_REDIRECTS {
            let reply = self.send(request.method.clone(), &request.path, request.headers()).await?;
            if is_partial(reply.status(), reply.headers()) {
                let reason =
                    "is answered with a part of the file; check how the origin handles ranges";
                return Err(WarmError::unusable(path, reason));
            }
            if reply.status().is_success() {
                return Ok(OpenResponse { request, reply });
            }
            let link =
                header_str(reply.headers(), LOCATION).filter(|_| reply.status().is_redirection());
            let Some(next_path) = link.map(|link| self.resolve_link(&request.path, link)) else {
                return Err(error_from_reply(self.0, path, request.login.is_some(), reply).await);
            };
            request.path = next_path.ok_or_else(|| {
                let reason =
                    "redirects to another server; set follow_redirects = true in its route";
                WarmError::unusable(path, reason)
            })?;
            // Drop the credentials, because the redirect may lead to another route, whose origin must not receive them.
            request.login = None;
        }
        Err(WarmError::unusable(path, format!("redirects more than {MAX_REDIRECTS} times")))
    }

    /// Asks the node what it has cached for a `GET` of `request`. Returns `None` if no route matches, or if the node's release lacks this
    /// check.
    pub(crate) async fn check_cached(
        self,
        request: &ClientRequest,
    ) -> Result<Option<CheckReport>, WarmError> {
        self.check_cached_with(request, false).await
    }

    /// Asks the node what it has cached for `request`. With `with_sizes`, the report includes each cluster member's cache size. Returns
    /// `None` if no route matches, or if the node does not support the query.
    pub(crate) async fn check_cached_with(
        self,
        request: &ClientRequest,
        with_sizes: bool,
    ) -> Result<Option<CheckReport>, WarmError> {
        let path = &request.path;
        let mut headers = request.headers();
        headers.insert(EXPLAIN_HEADER.0, HeaderValue::from_static(CHECK_COMMAND));
        if with_sizes {
            headers.insert(WITH_SIZES_HEADER, HeaderValue::from_static("?1"));
        }
        let reply = self.send(Method::OPTIONS, path, headers).await?;
        match reply.status() {
            StatusCode::NO_CONTENT => Ok(None),
            StatusCode::OK => serde_json::from_slice(&read_body(reply, MAX_MESSAGE_BYTES).await)
                .map(Some)
                .map_err(|_| {
                    WarmError::unusable(
                        path,
                        "cannot be checked; let OPTIONS requests reach the node",
                    )
                }),
            _ => Err(error_from_reply(self.0, path, request.login.is_some(), reply).await),
        }
    }

    /// Fetches one page of the bucket listing for `folder`. Returns `None` if the path is not routed to a bucket, or if the node's release
    /// cannot list buckets.
    pub(crate) async fn bucket_page(
        self,
        folder: &str,
        page_token: Option<&str>,
    ) -> Result<Option<BucketPage>, WarmError> {
        let page_token = page_token.unwrap_or_default();
        let mut headers = HeaderMap::new();
        let header_value =
            format!("{BUCKET_QUERY_PREFIX}{}", utf8_percent_encode(page_token, NON_ALPHANUMERIC));
        if let Ok(header_value) = header_value.try_into() {
            headers.insert(EXPLAIN_HEADER.0, header_value);
        }
        let reply = self.send(Method::OPTIONS, folder, headers).await?;
        match reply.status() {
            StatusCode::NO_CONTENT => Ok(None),
            StatusCode::OK => {
                let page = serde_json::from_slice(&read_body(reply, MAX_PAGE_BYTES).await);
                let reason = "cannot be listed; let OPTIONS requests reach the node";
                page.map(Some).map_err(|_| WarmError::unusable(folder, reason))
            }
            _ => Err(error_from_reply(self.0, folder, false, reply).await),
        }
    }

    /// Asks the node for the path of its `kind` mirror, such as `/pypi/`. Falls back to the preset's default path.
    pub(crate) async fn mirror_path(self, kind: &dyn Preset) -> Result<String, WarmError> {
        let preset_info = kind.about();
        let mut headers = HeaderMap::new();
        if let Ok(header_value) = format!("{MIRROR_QUERY_PREFIX}{}", preset_info.name).try_into() {
            headers.insert(EXPLAIN_HEADER.0, header_value);
        }
        let reply = self.send(Method::OPTIONS, preset_info.path, headers).await?;
        Ok(header_str(reply.headers(), MIRROR_PATH_HEADER).unwrap_or(preset_info.path).to_owned())
    }

    /// Asks the node at `path` where it serves the index at `url`. Returns `None` if the node's release cannot tell.
    pub(crate) async fn locate_index(
        self,
        kind: &dyn Preset,
        path: &str,
        url: &str,
    ) -> Result<Option<IndexLocation>, WarmError> {
        if url.len() > MAX_INDEX_URL_BYTES {
            return Ok(Some(IndexLocation::default()));
        }
        let url = utf8_percent_encode(url, NON_ALPHANUMERIC);
        let question = format!("{INDEX_QUERY_PREFIX}{} {url}", kind.about().name);
        let mut headers = HeaderMap::new();
        if let Ok(header_value) = question.try_into() {
            headers.insert(EXPLAIN_HEADER.0, header_value);
        }
        let reply = self.send(Method::OPTIONS, path, headers).await?;
        if !reply.status().is_success() {
            return Err(error_from_reply(self.0, path, false, reply).await);
        }
        Ok(serde_json::from_slice(&read_body(reply, MAX_MESSAGE_BYTES).await).ok())
    }

    /// Resolves `link` against `path`. Returns `None` if the link points outside the node.
    pub(crate) fn resolve_link(self, path: &str, link: &str) -> Option<String> {
        let link = link.split('#').next()?;
        self.0.path_of(&resolve_reference(&self.0.url_of(path)?, link.as_bytes())?)
    }

    /// Sends a request, waiting and retrying if the node's rate limit rejects it. A 429 from the upstream service, recognized by its
    /// `Cache-Status` header, is returned to the caller.
    async fn send(
        self,
        method: Method,
        path: &str,
        headers: HeaderMap,
    ) -> Result<NodeReply, WarmError> {
        for _ in 0..MAX_RATE_LIMIT_RETRIES {
            let reply = self.0.send(method.clone(), path, headers.clone()).await?;
            let is_rate_limited = reply.status() == StatusCode::TOO_MANY_REQUESTS
                && !reply.headers().contains_key(CACHE_STATUS);
            let Some(delay_secs) = retry_after_secs(reply.headers(), now())
                .filter(|delay_secs| is_rate_limited && *delay_secs <= MAX_RETRY_AFTER_SECS)
            else {
                return Ok(reply);
            };
            tokio::time::sleep(Duration::from_secs(delay_secs)).await;
        }
        self.0.send(method, path, headers).await
    }
}

fn now() -> Timestamp {
    Timestamp::from_unix_ms(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 1000)
}

pub(crate) fn header_str(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The target of `Link: <URL>; rel="next"`.
pub(crate) fn next_link(headers: &HeaderMap) -> Option<&str> {
    let lines = headers.get_all(LINK).iter().filter_map(|line| line.to_str().ok());
    let mut links = lines.flat_map(|line| line.split('<')).filter_map(|link| link.split_once('>'));
    let is_next = |part: &str| matches!(part.trim(), "rel=\"next\"" | "rel=next");
    links.find(|(_, rest)| rest.split([';', ',']).any(is_next)).map(|(target, _)| target)
}

/// Reads a response body up to a size limit.
async fn read_body(reply: NodeReply, max_bytes: usize) -> Vec<u8> {
    let mut body = reply.into_body();
    let mut bytes = Vec::new();
    while bytes.len() < max_bytes
        && let Some(Ok(chunk)) = body.next().await
    {
        bytes.extend_from_slice(&chunk);
    }
    bytes
}

/// The status that the service has sent. The node turns a hub's 402 into a 429 for `warm`, because earlier releases wait only for that.
fn service_status(status: StatusCode, headers: &HeaderMap) -> StatusCode {
    if status == StatusCode::TOO_MANY_REQUESTS && is_over_allowance(headers) {
        StatusCode::PAYMENT_REQUIRED
    } else {
        status
    }
}

/// Says why a service answers with this transient status.
pub(crate) fn cause_of_wait(status: StatusCode) -> &'static str {
    if matches!(status.as_u16(), 402 | 429) {
        "the service's quota is used up"
    } else {
        "the service is unavailable"
    }
}

/// Returns the minimum delay before retrying after this response, or `None` if the error is not transient.
pub(crate) fn retry_after(
    status: StatusCode,
    headers: &HeaderMap,
    now: Timestamp,
) -> Option<Duration> {
    let is_node_error =
        headers.get(CONTENT_TYPE).is_some_and(|value| value == "application/problem+json");
    let is_transient = match status.as_u16() {
        // Retry only an upstream 429, which has a `Cache-Status` header. `send` has already retried any 429 from the node's own rate limit.
        429 => headers.contains_key(CACHE_STATUS),
        408 | 503 => true,
        500 | 502 | 504 | 520..=524 => !is_node_error || headers.contains_key(TRANSIENT_HEADER),
        _ => false,
    };
    is_transient.then(|| Duration::from_secs(retry_after_secs(headers, now).unwrap_or(0)))
}

/// The advice after a 401 or 403. It does not ask for a login that the user has given.
fn login_advice(headers: &HeaderMap, has_login: bool, has_node_token: bool) -> &'static str {
    let wants_node_token = header_str(headers, WWW_AUTHENTICATE)
        .is_some_and(|line| line.ends_with(" realm=\"straightway\""));
    match () {
        () if wants_node_token && headers.contains_key(CACHE_STATUS) => {
            "the origin is another node; check its token in the mirror's credentials_file"
        }
        () if wants_node_token && has_node_token => {
            "the node refuses the token of --token-file for this path"
        }
        () if wants_node_token => "this path of the node is private, so add --token-file",
        () if has_login && has_node_token => {
            "check the name, and that the login has access. At a private path, the node's token takes the place of your login, so the mirror needs it in credentials_file"
        }
        () if has_login => "check the name, and that your login is valid and has access",
        () => {
            "check the name, and the login: HF_TOKEN for a model, --login-file for an image, or the mirror's credentials_file for either"
        }
    }
}

async fn error_from_reply(
    node: &dyn Transport,
    path: &str,
    has_login: bool,
    reply: NodeReply,
) -> WarmError {
    let status = reply.status();
    // No login would help against a mirror's rules, and each kind has another format for their reason in the body.
    if let Some(reason) = header_str(reply.headers(), "straightway-refusal")
        && status == StatusCode::FORBIDDEN
    {
        let detail = percent_decode_str(reason).decode_utf8_lossy().into_owned();
        return WarmError::Refused { path: display_path(path), status, detail, retry_after: None };
    }
    let retry_after = retry_after(status, reply.headers(), now());
    let login_advice = login_advice(reply.headers(), has_login, node.has_node_token());
    // The node gives a 429 without a message the text for an outage, but no code.
    let is_from_hub =
        status != StatusCode::TOO_MANY_REQUESTS || reply.headers().contains_key("x-error-code");
    let hub_message =
        if is_from_hub { header_str(reply.headers(), "x-error-message") } else { None };
    let hub_message = hub_message.map(str::to_owned);
    let service_status = service_status(status, reply.headers());
    let body_message = node
        .detail_of(status, &String::from_utf8_lossy(&read_body(reply, MAX_MESSAGE_BYTES).await));
    let advice = match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => login_advice,
        StatusCode::TOO_MANY_REQUESTS if retry_after.is_some() => cause_of_wait(status),
        StatusCode::NOT_FOUND => "check the name, and that the node has a mirror or a route for it",
        StatusCode::METHOD_NOT_ALLOWED => "a proxy in front of the node must pass on OPTIONS",
        _ => "the node's log may say more",
    };
    let detail = match hub_message.unwrap_or(body_message).trim() {
        "" => advice.to_owned(),
        message if status.is_client_error() => format!("{message}; {advice}"),
        message => message.to_owned(),
    };
    WarmError::Refused { path: display_path(path), status: service_status, detail, retry_after }
}

/// Reads the cache outcome from `Cache-Status`. Each cluster member that handled the response adds an entry, and the last of these entries
/// with an outcome wins. A member that only relayed the response reports no outcome, so the entry of the key's owner is used.
fn parse_cache_outcome(headers: &HeaderMap) -> CacheOutcome {
    let outcome_of = |entry: &str| {
        let has_parameter = |word: &str| entry.split(';').any(|part| part.trim() == word);
        if has_parameter("hit") || has_parameter("fwd-status=304") {
            Some(CacheOutcome::Present)
        } else {
            (has_parameter("stored") || has_parameter("collapsed")).then_some(CacheOutcome::Fetched)
        }
    };
    member_entries(headers)
        .find_map(outcome_of)
        .unwrap_or_else(|| CacheOutcome::NotStored(parse_reason(headers)))
}

/// The reason that the member closest to the origin states.
fn parse_reason(headers: &HeaderMap) -> Option<Reason> {
    let reasons = member_entries(headers).filter_map(|entry| {
        let detail = entry.split(';').find_map(|part| part.trim().strip_prefix("detail="))?;
        Reason::ALL.into_iter().find(|reason| reason.name() == detail)
    });
    reasons.last()
}

/// The entries of `Cache-Status` that the nodes have added, the client's node first.
fn member_entries(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(CACHE_STATUS).iter().filter_map(|line| line.to_str().ok());
    let entries = lines.flat_map(|line| line.split(',')).rev();
    entries.take_while(|entry| entry.trim_start().starts_with("straightway"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_of_nodes_say_what_is_stored() {
        for (status, expected) in [
            ("straightway; hit; ttl=3", CacheOutcome::Present),
            ("straightway; fwd=stale; fwd-status=304", CacheOutcome::Present),
            ("cdn; hit, straightway; fwd=uri-miss; stored", CacheOutcome::Fetched),
            ("straightway; fwd=uri-miss; stored, straightway; fwd=uri-miss", CacheOutcome::Fetched),
            ("cdn; hit, straightway; fwd=uri-miss; collapsed=?0", CacheOutcome::NotStored(None)),
            (
                "straightway; fwd=miss; detail=too-large, straightway; fwd=miss; detail=other-member",
                CacheOutcome::NotStored(Some(Reason::TooLarge)),
            ),
        ] {
            let headers = HeaderMap::from_iter([(CACHE_STATUS, HeaderValue::from_static(status))]);
            assert_eq!(parse_cache_outcome(&headers), expected, "{status}");
        }
    }
}
