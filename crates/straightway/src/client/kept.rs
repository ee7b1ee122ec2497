//! A keep-alive connection to a node, for sending many requests one after another.
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;

use super::connection::{Client, READ_TIMEOUT, extract_error_detail, with_timeout};
use super::error::ClientError;
use crate::boxed;

/// Maximum number of bytes retained from the body of an error response.
const MAX_ERROR_BODY_BYTES: usize = 4096;

/// A keep-alive connection to a node. It cannot be reused after an error.
#[derive(Debug)]
pub struct Kept {
    authority: String,
    host: HeaderValue,
    bearer: Option<HeaderValue>,
    sender: SendRequest<Full<Bytes>>,
}

/// A response whose body was received and discarded.
#[derive(Debug)]
pub struct Answered {
    /// The response's HTTP status.
    pub status: StatusCode,
    /// The body's length in bytes.
    pub bytes: u64,
    /// The explanation, if the node refused the request.
    pub detail: String,
    /// Whether the node closes the connection, so that the next request needs another one.
    pub closes: bool,
}

impl Client {
    /// Opens a keep-alive connection that can be reused for many requests.
    pub async fn keep(&self) -> Result<Kept, ClientError> {
        let (io, authority) = self.open().await?;
        let connection_error =
            |source| ClientError::Broken { authority: authority.clone(), source };
        let handshake = Builder::new().writev(true).handshake(TokioIo::new(io)).await;
        let (sender, connection) = handshake.map_err(connection_error)?;
        boxed::spawn(async move {
            // Ignore the result. A connection error also fails the request in progress, and is reported there.
            drop(connection.await);
        });
        let header = |_| ClientError::Header { what: "host or token" };
        let bearer = self.authorization_header().transpose().map_err(header)?;
        let host = HeaderValue::from_str(&authority).map_err(header)?;
        Ok(Kept { authority, host, bearer, sender })
    }
}

impl Kept {
    /// Sends a request and receives the whole response. Only the length of the body is kept.
    pub async fn request(
        &mut self,
        method: Method,
        path: &Uri,
        body: Bytes,
    ) -> Result<Answered, ClientError> {
        let Self { authority, host, bearer, sender } = self;
        let connection_error =
            |source| ClientError::Broken { authority: authority.clone(), source };
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = method;
        *request.uri_mut() = path.clone();
        request.headers_mut().insert(header::HOST, host.clone());
        if let Some(bearer) = bearer {
            request.headers_mut().insert(header::AUTHORIZATION, bearer.clone());
        }
        with_timeout(authority, "answered", READ_TIMEOUT, async {
            sender.ready().await.map_err(connection_error)?;
            let (head, mut body) =
                sender.send_request(request).await.map_err(connection_error)?.into_parts();
            let mut error_body = Vec::new();
            let mut bytes = 0;
            while let Some(frame) = body.frame().await {
                let Ok(data) = frame.map_err(connection_error)?.into_data() else { continue };
                bytes += data.len() as u64;
                if !head.status.is_success() {
                    let remaining = MAX_ERROR_BODY_BYTES - error_body.len();
                    error_body.extend_from_slice(&data[..data.len().min(remaining)]);
                }
            }
            let detail = extract_error_detail(head.status, &String::from_utf8_lossy(&error_body));
            let closes = head.headers.get(header::CONNECTION).is_some_and(|value| value == "close");
            Ok(Answered { status: head.status, bytes, detail, closes })
        })
        .await
    }
}
