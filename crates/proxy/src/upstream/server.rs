//! Sends one request to one server, and retries on a new connection if a pooled one turns out to be closed.
use std::pin::pin;
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, request};
use http_body::Body as _;
use hyper::body::Incoming;

use super::body::{BodySource, ServerBody};
use super::error::OriginError;
use super::framing::{self, ChunkedCoding};
use super::login::{self, ConnectionAuthHandshake};
use super::pool::{ConnectionReuse, PooledConnection, PooledServer, ReusableBy};
use super::upload::UploadBody;
use super::{AuthenticatedConnection, RequestBody};
use crate::extent;
use crate::route::RouteSettings;
use crate::signing::RequestSignature;

/// A request to an origin, held until it is answered so that it can be sent again.
#[derive(Debug)]
pub(super) struct OutgoingRequest {
    pub(super) head: request::Parts,
    /// The request body. Becomes `None` once a request that is not safe to retry may have reached a server.
    body: Option<UploadBody>,
    /// Whether the request is safe to retry, because it has a safe method and no body.
    pub(super) is_retryable: bool,
    /// The signer for a request to an S3 bucket. Only the copy that is sent gets signed. `head` stays unsigned, because it may be sent to
    /// another server later.
    pub(super) signature: Option<Box<RequestSignature>>,
}

/// Why a server gave no response.
#[derive(Debug)]
pub(super) struct ServerFailure {
    pub(super) error: OriginError,
    /// True if the request must not be retried on another server.
    pub(super) is_final: bool,
}

impl OutgoingRequest {
    pub(super) fn new(request: Request<RequestBody>) -> Self {
        let (mut head, body) = request.into_parts();
        // Set `Transfer-Encoding` explicitly. Otherwise hyper omits a `GET` or `HEAD` body of unknown length.
        if matches!(head.method, Method::GET | Method::HEAD)
            && !body.is_end_stream()
            && body.size_hint().exact().is_none()
            && !head.headers.contains_key(CONTENT_LENGTH)
        {
            head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        let body = UploadBody::new(body);
        let is_retryable = head.method.is_safe() && body.progress().is_none();
        Self { head, body: Some(body), is_retryable, signature: None }
    }

    pub(super) fn host(&self) -> Option<&HeaderValue> {
        self.head.headers.get(HOST)
    }

    /// Sets the request's target and `Host`.
    pub(super) fn set_target(&mut self, path_and_query: PathAndQuery, host: HeaderValue) {
        self.head.uri = path_and_query.into();
        self.head.headers.insert(HOST, host);
    }

    /// Sends the request to `server`, and retries if a reused connection turns out to be closed.
    pub(super) async fn send_with_retry(
        &mut self,
        server: &Arc<PooledServer>,
        settings: &RouteSettings,
    ) -> Result<Response<BodySource>, ServerFailure> {
        let mut reuse =
            if self.is_retryable { ConnectionReuse::Any } else { ConnectionReuse::RecentlyUsed };
        let has_connection_auth = login::uses_connection_auth(&self.head.headers);
        let handshake = self
            .head
            .extensions
            .get::<ConnectionAuthHandshake>()
            .filter(|_| has_connection_auth)
            .cloned();
        loop {
            let (connection_permit, start_permit) = server
                .acquire_permits(settings.response_timeout)
                .await
                .map_err(ServerFailure::retryable)?;
            let lease = connection_permit
                .connect(reuse, handshake.as_ref(), settings.connect_timeout)
                .await;
            let mut lease = lease.map_err(ServerFailure::retryable)?;
            let result = start_permit.hold_until(pin!(self.send(&mut lease, settings))).await;
            let error = match result {
                Ok(mut response) => {
                    let status = response.status();
                    if status == StatusCode::PROXY_AUTHENTICATION_REQUIRED
                        && server.address.forwarding_proxy().is_some()
                    {
                        let error = OriginError::ProxyRefused(status);
                        return Err(ServerFailure { error, is_final: !self.is_retryable });
                    }
                    server.mark_reachable();
                    if has_connection_auth {
                        response.extensions_mut().insert(AuthenticatedConnection);
                        let is_challenge = response.status() == StatusCode::UNAUTHORIZED;
                        let handshake = handshake.filter(|_| is_challenge);
                        lease.next_user = handshake.map_or(ReusableBy::None, ReusableBy::Client);
                    }
                    let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                    if has_switched && !self.head.headers.contains_key(UPGRADE) {
                        let cause = "it switches to a protocol that was not asked for".into();
                        return Err(ServerFailure::not_retryable(OriginError::Broken(cause)));
                    }
                    let response = receive(&self.head, response, lease, settings);
                    return response.map_err(ServerFailure::not_retryable);
                }
                Err(error) => error,
            };
            let has_closed = matches!(error, OriginError::Unreachable(_));
            let may_fail_over = has_closed || matches!(error, OriginError::TimedOut);
            let is_final = self.body.is_none() || !may_fail_over;
            if is_final || !has_closed || !lease.is_reused {
                return Err(ServerFailure { error, is_final });
            }
            reuse = ConnectionReuse::Never;
        }
    }

    /// Sends the request on one connection and waits for the head of the response.
    async fn send(
        &mut self,
        lease: &mut PooledConnection,
        settings: &RouteSettings,
    ) -> Result<Response<Incoming>, OriginError> {
        let body = if self.is_retryable { Some(UploadBody::default()) } else { self.body.take() };
        let Some(body) = body else {
            return Err(OriginError::Unreachable("the request cannot be sent twice".into()));
        };
        let upload_progress = body.progress();
        lease.is_upload = upload_progress.is_some();
        if self.head.headers.contains_key(UPGRADE) {
            lease.sender.allow_upgrade();
        }
        let signed_head = match &self.signature {
            Some(signature) => Some(Box::pin(sign_head(signature, self.head.clone())).await?),
            None => None,
        };
        let response = {
            let mut head = signed_head.map_or_else(|| self.head.clone(), |head| *head);
            lease.address().rewrite_for_proxy(&mut head)?;
            lease.sender.try_send_request(Request::from_parts(head, body))
        };
        let timeout = settings.response_timeout;
        let response = match upload_progress {
            None => {
                tokio::time::timeout(timeout, response).await.map_err(|_| OriginError::TimedOut)?
            }
            Some(upload_progress) => tokio::select! {
                biased;
                response = response => response,
                () = upload_progress.wait_for_stall(timeout) => return Err(OriginError::TimedOut),
            },
        };
        response.map_err(|mut error| {
            // If the connection closed before the request was sent, take the body back so that the request can be retried.
            if let Some(unsent) = error.take_message() {
                self.body = Some(unsent.into_body());
            }
            let error = error.into_error();
            if error.is_parse() {
                OriginError::Broken(error.into())
            } else if error.is_user() {
                OriginError::Request(error.into())
            } else {
                OriginError::Unreachable(error.into())
            }
        })
    }
}

impl ServerFailure {
    /// Creates a failure that allows a retry on another server, for example because the request was never sent.
    pub(super) fn retryable(error: OriginError) -> Self {
        Self { error, is_final: false }
    }

    /// Creates a failure that forbids a retry on another server, because the response had already begun.
    fn not_retryable(error: OriginError) -> Self {
        Self { error, is_final: true }
    }
}

/// Signs the request head. The result is boxed, so that it does not enlarge the futures of unsigned requests.
async fn sign_head(
    signature: &RequestSignature,
    mut head: request::Parts,
) -> Result<Box<request::Parts>, OriginError> {
    let signing_error =
        |error| OriginError::Bucket(format!("the request cannot be signed: {error}"));
    signature.add_to(&mut head).await.map_err(signing_error)?;
    Ok(Box::new(head))
}

/// Validates the response headers, and ties the body to its pooled connection.
fn receive(
    request: &request::Parts,
    response: Response<Incoming>,
    mut lease: PooledConnection,
    settings: &RouteSettings,
) -> Result<Response<BodySource>, OriginError> {
    let (mut head, incoming) = response.into_parts();
    lease.will_close = framing::closes_connection(head.version, &head.headers);
    let has_transfer_coding = head.headers.contains_key(TRANSFER_ENCODING);
    let chunked_coding = framing::parse_transfer_encoding(&mut head.headers)?;
    if has_transfer_coding && chunked_coding == ChunkedCoding::Unused {
        // This body ends only when the connection closes, but the server may be waiting for another request. Shut down the write half to
        // make it close.
        lease.sender.shutdown_write();
    }
    let has_certain_end = incoming.is_end_stream()
        || chunked_coding == ChunkedCoding::Used
        || incoming.size_hint().exact().is_some()
        // With TLS, truncation is detectable, because closing without `close_notify` is an error.
        || lease.address().is_encrypted();
    let mut body = ServerBody::new(incoming, has_certain_end, lease, settings.stall_timeout);
    if matches!(request.method, Method::GET | Method::HEAD) {
        let len = extent::normalize_range(&request.headers, &mut head, settings.mirror.is_none());
        let len = len.map_err(|error| OriginError::ResponseRejected(error.into()))?;
        body.remaining = len.filter(|_| request.method == Method::GET);
    }
    Ok(Response::from_parts(head, BodySource::Server(Box::new(body))))
}
