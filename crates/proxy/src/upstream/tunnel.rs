//! Asks an outgoing proxy for a tunnel to a server (RFC 9110 §9.3.6).
use http::StatusCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::error::OriginError;
use crate::route::OutgoingProxy;

/// Maximum size of the status line and headers in the proxy's response to `CONNECT`.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// Opens a `CONNECT` tunnel to `server` (`host:port`) over `stream`, a connection to the proxy.
pub(super) async fn open(
    stream: &mut TcpStream,
    proxy: &OutgoingProxy,
    server: &str,
) -> Result<(), OriginError> {
    let mut request = format!("CONNECT {server} HTTP/1.1\r\nhost: {server}\r\n").into_bytes();
    if let Some(value) = &proxy.authorization {
        request.extend([b"proxy-authorization: ", value.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).await.map_err(OriginError::unreachable)?;
    // These reads cannot consume tunnelled data. In TLS the client speaks first, so nothing follows the proxy's response headers yet.
    let mut head = vec![0; MAX_HEAD_BYTES];
    let mut len = 0;
    loop {
        let bytes_read = stream.read(&mut head[len..]).await.map_err(OriginError::unreachable)?;
        len += bytes_read;
        let head = &head[..len];
        match parse_status(head) {
            Some(status) if !status.is_success() => return Err(OriginError::ProxyRefused(status)),
            Some(_) if head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n") => return Ok(()),
            _ if bytes_read == 0 => {
                return Err(OriginError::unreachable("the outgoing proxy does not answer CONNECT"));
            }
            _ => {}
        }
    }
}

fn parse_status(head: &[u8]) -> Option<StatusCode> {
    StatusCode::from_bytes(head.strip_prefix(b"HTTP/1.")?.get(2..5)?).ok()
}
