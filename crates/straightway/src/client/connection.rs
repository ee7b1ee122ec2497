//! One HTTP/1.1 request to a node.
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::error::ClientError;
use super::pinned::pinned_tls_config;
use super::trust::build_tls_config;
use super::url::{port_of, with_scheme};
use crate::boxed;
use crate::config::settings::Secret;
use crate::http::command::{
    COMMAND_HEADER, COMMAND_NAME, COMMAND_UPLOADED, RETRY_HOST_HEADER, RETRY_TARGET_HEADER,
};

/// A request body.
pub type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// A response whose headers have arrived. The body may still be streaming.
#[derive(Debug)]
pub struct Reply {
    /// The response's HTTP status.
    pub status: StatusCode,
    /// The response's headers.
    pub headers: HeaderMap,
    body: Incoming,
    upgrade: Option<OnUpgrade>,
    authority: String,
    was_token_sent: bool,
    note: Option<Arc<str>>,
}

/// Timeout for connecting, including the TLS handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the node may send nothing while a response is expected.
pub(super) const READ_TIMEOUT: Duration = Duration::from_mins(1);
/// The admin endpoints that work on each file of a repository before they respond, or wait for their turn.
const SLOW_ENDPOINTS: [&str; 3] = ["/api/artifacts?", "/api/import?", "/api/keeps?"];
const SLOW_ENDPOINT_TIMEOUT: Duration = Duration::from_mins(30);

/// Awaits `future` for up to `timeout`. On timeout, returns [`ClientError::Silent`], whose message says that the host `authority` has not
/// done `description`, such as `"answered"`.
pub(super) async fn with_timeout<T>(
    authority: &str,
    description: &'static str,
    timeout: Duration,
    future: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    tokio::time::timeout(timeout, future).await.unwrap_or_else(|_| {
        let authority = authority.to_owned();
        Err(ClientError::Silent { authority, what: description, seconds: timeout.as_secs() })
    })
}

impl Reply {
    /// Returns the next body chunk. Fails if no data arrives for a minute.
    pub async fn chunk(&mut self) -> Option<Result<Bytes, ClientError>> {
        loop {
            let Self { body, authority, .. } = self;
            let frame = with_timeout(authority, "sent more of its answer", READ_TIMEOUT, async {
                let frame = body.frame().await.transpose();
                frame.map_err(|source| ClientError::Broken { authority: authority.clone(), source })
            });
            match frame.await.transpose()? {
                Ok(frame) => {
                    if let Ok(data) = frame.into_data() {
                        return Some(Ok(data));
                    }
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Reads the body as text, truncated to `limit` bytes. After a read error, returns the text received so far.
    pub async fn text(mut self, limit: usize) -> String {
        let mut bytes = Vec::new();
        while let Some(Ok(chunk)) = self.chunk().await {
            let remaining = limit - bytes.len();
            bytes.extend_from_slice(&chunk[..chunk.len().min(remaining)]);
            if bytes.len() == limit {
                break;
            }
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the value of the response header `name` as text.
    pub fn header(&self, name: impl header::AsHeaderName) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Returns the node's entry in the `Cache-Status` header. Caches between the node and the client append further entries (RFC 9211 §2).
    pub(crate) fn cache_status(&self) -> Option<&str> {
        let lines = self.headers.get_all("cache-status").iter();
        let entries = lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
        entries.map(str::trim).rfind(|entry| entry.starts_with("straightway;"))
    }
}

/// A client for one node: its address, token and trusted certificates. Each request has its own connection.
#[derive(Debug, Clone)]
pub struct Client {
    base_url: Uri,
    token: Option<Secret>,
    withholds_token: bool,
    /// Whether requests ask the node to resolve the key first, because the user may have entered a path or URL instead of an object key.
    resolves_keys: bool,
    /// Whether requests are only for uploaded objects. If so, the node rejects a `PUT` or `HEAD` instead of proxying it.
    is_upload_only: bool,
    tls: Option<Arc<rustls::ClientConfig>>,
    /// A note for error messages that says where the node's address and the token were configured.
    error_note: Option<Arc<str>>,
    /// What to do if nothing takes the connection.
    connect_advice: Option<&'static str>,
}

/// The characters to percent-encode in a path: all except `/` and the unreserved characters of RFC 3986.
const PATH_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');

impl Client {
    /// Creates a client for the node at `url`, where `http://` is optional. For `https`, trusts the certificates in `ca_file`, or the
    /// system's if `ca_file` is `None`.
    pub fn new(
        url: &str,
        token: Option<Secret>,
        ca_file: Option<&std::path::Path>,
    ) -> Result<Self, ClientError> {
        Self::with_tls_config(url, token, || build_tls_config(ca_file))
    }

    /// Creates a client that, for `https`, trusts the server certificate in `file` in addition to the system's root certificates.
    pub(crate) fn with_pinned_certificate(
        url: &str,
        token: Option<Secret>,
        file: &std::path::Path,
    ) -> Result<Self, ClientError> {
        Self::with_tls_config(url, token, || pinned_tls_config(file))
    }

    /// Sets a note that is appended to connection, TLS and authentication errors.
    pub(crate) fn with_note(self, note: Option<&str>) -> Self {
        Self { error_note: note.map(Arc::from), ..self }
    }

    /// Sets advice that is appended to the error if the connection is refused or times out.
    pub(crate) fn with_connect_advice(self, connect_advice: Option<&'static str>) -> Self {
        Self { connect_advice, ..self }
    }

    fn with_tls_config(
        url: &str,
        token: Option<Secret>,
        build_config: impl FnOnce() -> Result<rustls::ClientConfig, String>,
    ) -> Result<Self, ClientError> {
        let url_error = |reason: String| ClientError::Url { url: url.to_owned(), reason };
        let base_url =
            with_scheme(url).parse::<Uri>().map_err(|error| url_error(error.to_string()))?;
        let Some(authority) = base_url.authority() else {
            return Err(url_error("it has no host".to_owned()));
        };
        // Reject a user name or path in the URL, because the client would not use either as the user intends.
        if authority.as_str().contains('@') {
            return Err(url_error("it names a user; give the token with --token-file".to_owned()));
        }
        if base_url.path() != "/" || base_url.query().is_some() {
            return Err(url_error("it has a path; leave that out".to_owned()));
        }
        let tls = match base_url.scheme_str().unwrap_or_default() {
            scheme if scheme.eq_ignore_ascii_case("http") => None,
            scheme if scheme.eq_ignore_ascii_case("https") => {
                Some(Arc::new(build_config().map_err(&url_error)?))
            }
            _ => return Err(url_error("it must begin with http:// or https://".to_owned())),
        };
        Ok(Self {
            base_url,
            token,
            withholds_token: false,
            resolves_keys: false,
            is_upload_only: false,
            tls,
            error_note: None,
            connect_advice: None,
        })
    }

    /// Makes the client withhold its token until the node demands it, because a node may forward request headers to an origin. Requests are
    /// first sent unauthenticated and then retried with the token. Requests with a body always carry the token.
    #[must_use]
    pub fn keep_token_back(mut self) -> Self {
        self.withholds_token = true;
        self
    }

    /// Prepares to request `name`, which may be an object key, or a route's path or URL. The node resolves an ambiguous name.
    pub(crate) fn for_name(mut self, name: &str) -> Self {
        // A name with no leading `/` and nothing to encode needs no resolving: it gives the same request as a key or as a path.
        self.resolves_keys =
            name.starts_with('/') || Self::key_path(name).strip_prefix('/') != Some(name);
        self
    }

    /// Configures the client to store objects on the node itself. The node then rejects keys that a route would forward to an origin.
    pub(crate) fn for_uploads(self) -> Self {
        Self { is_upload_only: true, ..self }
    }

    /// Converts an object key to its percent-encoded URL path.
    pub fn key_path(key: &str) -> String {
        format!("/{}", utf8_percent_encode(key, PATH_ENCODE_SET))
    }

    /// The URL of a path at the node.
    pub(crate) fn url_of(&self, path: &str) -> Option<Uri> {
        format!("{}://{}{path}", self.base_url.scheme()?, self.base_url.authority()?).parse().ok()
    }

    /// Returns the path and query of `url`, or `None` if `url` does not point to this node.
    pub(crate) fn path_of(&self, url: &Uri) -> Option<String> {
        let is_at_node = url.host()?.eq_ignore_ascii_case(self.base_url.host()?)
            && port_of(url) == port_of(&self.base_url);
        let query = url.query().map_or_default(|query| format!("?{query}"));
        is_at_node.then(|| format!("{}{query}", url.path()))
    }

    /// Sends a request and waits for the response headers.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Option<Body>,
    ) -> Result<Reply, ClientError> {
        let mut first_headers = headers.clone();
        first_headers.remove(header::HOST);
        if self.resolves_keys {
            first_headers.insert(COMMAND_HEADER, HeaderValue::from_static(COMMAND_NAME));
        } else if self.is_upload_only && matches!(method, Method::PUT | Method::HEAD) {
            first_headers.insert(COMMAND_HEADER, HeaderValue::from_static(COMMAND_UPLOADED));
        }
        let response = self.send_with_token(method.clone(), path, first_headers, body).await?;
        let is_from_node = self.resolves_keys && response.cache_status().is_none();
        let host = response.headers.get(RETRY_HOST_HEADER).filter(|_| is_from_node).cloned();
        let target = response.header(RETRY_TARGET_HEADER).map(str::to_owned);
        let Some((host, target)) = host.zip(target) else { return Ok(response) };
        headers.insert(header::HOST, host);
        self.send_with_token(method, &target, headers, None).await
    }

    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    fn send_with_token<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: HeaderMap,
        body: Option<Body>,
    ) -> BoxFuture<'a, Result<Reply, ClientError>> {
        Box::pin(async move {
            if self.withholds_token && self.token.is_some() && body.is_none() {
                let response =
                    self.send_once(method.clone(), path, headers.clone(), None, false).await?;
                // Retry with the token only after the node's own 401. After an origin's 401, an unrecognized token would reach that origin.
                let mut challenges =
                    response.headers.get_all(http::header::WWW_AUTHENTICATE).iter();
                let is_from_node = challenges
                    .any(|challenge| challenge.as_bytes().ends_with(b" realm=\"straightway\""));
                if response.status != StatusCode::UNAUTHORIZED
                    || !is_from_node
                    || response.headers.contains_key("cache-status")
                {
                    return Ok(response);
                }
            }
            self.send_once(method, path, headers, body, self.token.is_some()).await
        })
    }

    async fn send_once(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Option<Body>,
        sends_token: bool,
    ) -> Result<Reply, ClientError> {
        let (io, authority) = self.open().await?;
        let connection_error =
            |source| ClientError::Broken { authority: authority.clone(), source };
        let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
            .writev(true)
            .handshake(TokioIo::new(io))
            .await
            .map_err(connection_error)?;
        boxed::spawn(async move {
            // Ignore a connection error here, because reading the response body reports it too.
            drop(connection.with_upgrades().await);
        });
        let has_body = body.is_some();
        let body =
            body.unwrap_or_else(|| Full::default().map_err(|never| match never {}).boxed_unsync());
        let mut request =
            Request::builder().method(method).uri(path).body(body).map_err(|error| {
                ClientError::Url { url: path.to_owned(), reason: error.to_string() }
            })?;
        *request.headers_mut() = headers;
        if let Ok(host) = HeaderValue::from_str(&authority) {
            request.headers_mut().entry(header::HOST).or_insert(host);
        }
        if let Some(Ok(bearer)) = self.authorization_header().filter(|_| sends_token) {
            request.headers_mut().insert(header::AUTHORIZATION, bearer);
        }
        let response = async { sender.send_request(request).await.map_err(connection_error) };
        // An upload has no time limit of its own. TCP detects a broken connection.
        let response = if has_body {
            response.await?
        } else {
            let is_slow = SLOW_ENDPOINTS.iter().any(|endpoint| path.starts_with(endpoint));
            let timeout = if is_slow { SLOW_ENDPOINT_TIMEOUT } else { READ_TIMEOUT };
            with_timeout(&authority, "answered", timeout, response).await?
        };
        let (mut head, body) = response.into_parts();
        Ok(Reply {
            status: head.status,
            headers: head.headers,
            upgrade: head.extensions.remove(),
            body,
            authority,
            was_token_sent: sends_token,
            note: self.error_note.clone(),
        })
    }

    /// Sends a request and waits for the response headers. Returns [`ClientError::Refused`] unless the status is 2xx. `key` names the
    /// object in that error.
    pub async fn expect_success(
        &self,
        method: Method,
        key: &str,
        path: &str,
        headers: HeaderMap,
        body: Option<Body>,
    ) -> Result<Reply, ClientError> {
        let reply = self.send(method.clone(), path, headers, body).await?;
        if reply.status.is_success() {
            Ok(reply)
        } else {
            Err(error_from_reply(method, key, reply).await)
        }
    }

    /// Asks the node to switch the connection of a `POST` to `protocol`. Returns `None` if the node or a proxy cannot do that, and
    /// [`ClientError::Refused`] with `key` if the node refuses the request itself.
    pub(crate) async fn upgrade(
        &self,
        key: &str,
        path: &str,
        protocol: &'static str,
    ) -> Result<Option<TokioIo<Upgraded>>, ClientError> {
        let headers = HeaderMap::from_iter([
            (header::CONNECTION, HeaderValue::from_static("Upgrade")),
            (header::UPGRADE, HeaderValue::from_static(protocol)),
        ]);
        let reply = self.send(Method::POST, path, headers, None).await?;
        // An older node does not know the parameters, and a node behind some proxies does not get the headers.
        if reply.header(header::CONTENT_TYPE) == Some("application/problem+json")
            && ![StatusCode::BAD_REQUEST, StatusCode::UPGRADE_REQUIRED].contains(&reply.status)
        {
            return Err(error_from_reply(Method::POST, key, reply).await);
        }
        let Reply { upgrade: Some(upgrade), authority, .. } = reply else { return Ok(None) };
        let connection =
            upgrade.await.map_err(|source| ClientError::Broken { authority, source })?;
        Ok(Some(TokioIo::new(connection)))
    }

    /// Opens a connection. Also returns the authority for the `Host` header.
    pub(super) async fn open(&self) -> Result<(Pin<Box<dyn ByteStream>>, String), ClientError> {
        let authority = self.base_url.authority().map_or_default(ToString::to_string);
        let connecting = self.connect(&authority);
        let io =
            with_timeout(&authority, "taken the connection", CONNECT_TIMEOUT, connecting).await;
        let (cause, advice) = match (io, self.connect_advice) {
            (Err(ClientError::Connect { source, .. }), Some(advice)) => (source, advice),
            // A firewall drops the packets for a port that is not open.
            (Err(ClientError::Silent { .. }), Some(advice)) => {
                (std::io::ErrorKind::TimedOut.into(), advice)
            }
            (io, _) => return Ok((io?, authority)),
        };
        let source = std::io::Error::new(cause.kind(), format!("{cause}; {advice}"));
        Err(ClientError::Connect { authority, source })
    }

    /// The `Authorization` header, if there is a token.
    pub(super) fn authorization_header(
        &self,
    ) -> Option<Result<HeaderValue, http::header::InvalidHeaderValue>> {
        self.token
            .as_ref()
            .map(|token| format!("Bearer {}", token.expose()).into_bytes().try_into())
    }

    async fn connect(&self, authority: &str) -> Result<Pin<Box<dyn ByteStream>>, ClientError> {
        let host = self.base_url.host().unwrap_or_default();
        let port = port_of(&self.base_url);
        let bare_host = host.trim_start_matches('[').trim_end_matches(']');
        let add_note = |error: std::io::Error| match &self.error_note {
            Some(note) => std::io::Error::new(error.kind(), format!("{error}; {note}")),
            None => error,
        };
        let connect_result = TcpStream::connect((bare_host, port)).await.map_err(add_note);
        let stream = connect_result
            .map_err(|source| ClientError::Connect { authority: authority.to_owned(), source })?;
        // Disable Nagle's algorithm, so that the short request headers are sent without waiting for the body.
        drop(stream.set_nodelay(true));
        let Some(tls) = &self.tls else { return Ok(Box::pin(stream)) };
        let tls_error = |source| ClientError::Tls { authority: authority.to_owned(), source };
        let server_name = ServerName::try_from(bare_host.to_owned())
            .map_err(|error| tls_error(std::io::Error::other(error)))?;
        let tls_stream = tokio_rustls::TlsConnector::from(tls.clone())
            .connect(server_name, stream)
            .await
            .map_err(add_note)
            .map_err(tls_error)?;
        Ok(Box::pin(tls_stream))
    }
}

/// Converts an error response into a [`ClientError`].
pub(super) async fn error_from_reply(method: Method, key: &str, response: Reply) -> ClientError {
    let status = response.status;
    let was_token_sent = response.was_token_sent;
    let note = response.note.as_ref().map_or_default(|note| format!(" ({note})"));
    let mut detail = extract_error_detail(status, &response.text(64 * 1024).await);
    if status == StatusCode::UNAUTHORIZED {
        let reason = if was_token_sent {
            "the node does not know the token; give the file that holds the node's token with --token-file, or run straightway reload if it is new"
        } else {
            "the node asks for a token; give the file that holds it with --token-file"
        };
        detail = format!("{reason}{note}");
    } else if key.starts_with("/api/") && detail.starts_with("there is no such resource") {
        "the node is too old for this command; upgrade it".clone_into(&mut detail);
    } else if detail.is_empty() {
        // Supply a default message, because the response may have no body, as with `HEAD`.
        let reason = match status {
            StatusCode::NOT_FOUND => "no such object",
            _ => "the node gives no reason",
        };
        reason.clone_into(&mut detail);
    }
    ClientError::Refused { method, key: key.to_owned(), status, detail }
}

/// Extracts the message from an error response body: the title and detail of a JSON problem document, or the start of any other text. Omits
/// a title that only repeats the status.
pub(crate) fn extract_error_detail(status: StatusCode, text: &str) -> String {
    let problem: Option<serde_json::Value> = serde_json::from_str(text).ok();
    let field = |name| {
        problem.as_ref().and_then(|problem| problem.get(name)).and_then(|text| text.as_str())
    };
    let title = field("title").filter(|title| status.canonical_reason() != Some(title));
    match (title, field("detail")) {
        (Some(title), Some(detail)) => format!("{title}: {detail}"),
        (Some(text), None) | (None, Some(text)) => text.to_owned(),
        (None, None) if problem.as_ref().is_some_and(serde_json::Value::is_object) => String::new(),
        _ => text.chars().take(200).collect(),
    }
}

/// Wraps a stream of chunks as a request body.
pub(super) fn body_from_stream<S>(stream: S) -> Body
where
    S: futures_core::Stream<Item = std::io::Result<Bytes>> + Send + 'static,
{
    BodyExt::boxed_unsync(StreamBody::new(futures_util::StreamExt::map(stream, |chunk| {
        chunk.map(Frame::data)
    })))
}

pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> ByteStream for T {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::admin_url_of;

    #[test]
    fn urls_are_those_of_nodes() {
        for (good, admin) in [
            ("http://127.0.0.1:8080", "http://127.0.0.1:8081"),
            ("http://[::1]:8080/", "http://[::1]:8081"),
            ("http://node", "http://node:81"),
            ("node:9000\r\n", "http://node:9001"),
            ("localhost:9000/", "http://localhost:9001"),
            (":9000", "http://127.0.0.1:9001"),
        ] {
            assert!(Client::new(good, None, None).is_ok(), "{good}");
            assert_eq!(admin_url_of(good).as_deref(), Some(admin), "{good}");
        }
        for bad in [
            "",
            "ftp://node",
            "http://user:secret@node",
            "http://node/cache",
            "http://node?x=1",
            "node/cache",
        ] {
            let refused = Client::new(bad, None, None);
            assert!(matches!(refused, Err(ClientError::Url { .. })), "{bad}");
        }
    }

    #[test]
    fn a_refusal_is_reported_once() {
        for (status, body, words) in [
            (404, r#"{"title":"Not Found","detail":"nothing is stored"}"#, "nothing is stored"),
            (400, r#"{"title":"Too long","detail":"cut it"}"#, "Too long: cut it"),
            (404, r#"{"title":"Not Found"}"#, ""),
            (502, "<html>", "<html>"),
            (502, "", ""),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            assert_eq!(extract_error_detail(status, body), words);
        }
    }
}
