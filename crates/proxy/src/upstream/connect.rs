//! Opens connections to one server.
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::uri::{Authority, Scheme};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::connection::{Sender, speak};
use super::error::Cause;

/// Delay before the next address is tried in parallel with the current one (RFC 8305 §5).
const HEAD_START: Duration = Duration::from_millis(250);

/// The address of a server, and the protocol to use.
#[derive(Debug)]
pub(super) struct Address {
    host: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
}

impl Address {
    pub(super) fn new(scheme: &Scheme, authority: &Authority, tls: &Arc<ClientConfig>) -> Self {
        let is_encrypted = *scheme == Scheme::HTTPS;
        Self {
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 }),
            tls: is_encrypted.then(|| tls.clone()),
        }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Opens a connection. It lives in a task on the current event loop until its sender is dropped or the server closes it.
    pub(super) async fn open(&self) -> Result<Sender, Cause> {
        let stream = self.connect().await?;
        // Without this a small request waits for the server's delayed acknowledgement.
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return speak(Box::new(stream)) };
        let name = ServerName::try_from(self.host.clone())?;
        let stream = TlsConnector::from(tls.clone()).connect(name, stream).await?;
        speak(Box::new(stream))
    }

    /// Connects to the first address of the host that answers. Each one gets a head start before the next one is tried as well, so
    /// that a host with one dead address is reached quickly.
    async fn connect(&self) -> io::Result<TcpStream> {
        let addresses = tokio::net::lookup_host((self.host.as_str(), self.port)).await?;
        first_to_answer(addresses).await
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_encrypted() { "https" } else { "http" };
        if self.host.contains(':') {
            write!(f, "{scheme}://[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}://{}:{}", self.host, self.port)
        }
    }
}

async fn first_to_answer(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut waiting = addresses.map(TcpStream::connect).peekable();
    let mut trying = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    loop {
        match waiting.next() {
            Some(attempt) => trying.push(attempt),
            None if trying.is_empty() => return Err(failure),
            None => {}
        }
        let answer = if waiting.peek().is_none() {
            trying.next().await
        } else {
            tokio::time::timeout(HEAD_START, trying.next()).await.unwrap_or_default()
        };
        match answer {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => failure = error,
            None => {}
        }
    }
}
