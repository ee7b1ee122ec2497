//! Opens connections to one server.
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::PROXY_AUTHORIZATION;
use http::uri::{Authority, Scheme};
use http::{Uri, request};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::addresses::{connect_to_any, look_up};
use super::connection::{RequestSender, start_http1};
use super::error::OriginError;
use super::member_pin::{MemberCertificatePin, PIN_LIFETIME, pinned_tls_config};
use super::tunnel;
use crate::route::{OutgoingProxy, RouteSettings, ServerTrust, is_public};

/// Timeout for the DNS lookup that checks whether a host is public when an outgoing proxy is used. It is short, because DNS may be
/// unavailable behind a proxy.
const DNS_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time that a lookup may take. The system's resolver repeats a lost query after five seconds.
const MIN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);

/// The address of a server, and the protocol to use.
#[derive(Debug)]
pub(super) struct ServerAddress {
    host: String,
    port: u16,
    authority: Authority,
    tls: Option<Arc<ClientConfig>>,
    /// The name that the server's certificate must match. If this is `None`, `host` is used.
    tls_name: Option<ServerName<'static>>,
    /// The pinned certificate, if the server is a cluster member that is reached over TLS.
    pub(super) certificate_pin: Option<MemberCertificatePin>,
    proxy: Option<Arc<OutgoingProxy>>,
    must_be_public: bool,
}

impl ServerAddress {
    /// Builds a server's address with the route's proxy and TLS settings. `trust` says whether the server is the route's origin, a host in
    /// `allow_hosts` or another public host. The client certificate is sent only to an origin. `tls` is the default for routes without TLS
    /// settings.
    pub(super) fn new(
        scheme: &Scheme,
        authority: &Authority,
        settings: &RouteSettings,
        trust: ServerTrust,
        tls: &Arc<ClientConfig>,
    ) -> Self {
        let is_encrypted = *scheme == Scheme::HTTPS;
        let (tls, tls_name) = match &settings.tls {
            Some(route_tls) if trust == ServerTrust::Origin => {
                (&route_tls.origin_config, route_tls.server_name.clone())
            }
            Some(route_tls) => (&route_tls.non_origin_config, None),
            None => (tls, None),
        };
        Self {
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 }),
            authority: authority.clone(),
            tls: is_encrypted.then(|| tls.clone()),
            tls_name,
            certificate_pin: None,
            proxy: settings.proxy_for(authority).cloned(),
            must_be_public: trust == ServerTrust::Public,
        }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the outgoing proxy if it forwards plain HTTP requests. Returns `None` with TLS, where the proxy only provides a tunnel.
    pub(super) fn forwarding_proxy(&self) -> Option<&OutgoingProxy> {
        self.proxy.as_deref().filter(|_| !self.is_encrypted())
    }

    /// Rewrites a plain HTTP request for the outgoing proxy: makes the target an absolute URL (RFC 9112
    /// 3.2.2) and adds the proxy's credentials. Does nothing with TLS or without a proxy.
    pub(super) fn rewrite_for_proxy(&self, head: &mut request::Parts) -> Result<(), OriginError> {
        let Some(proxy) = self.forwarding_proxy() else { return Ok(()) };
        let target = head.uri.path_and_query().map(http::uri::PathAndQuery::as_str);
        let target = target.filter(|target| target.starts_with('/')).unwrap_or_default();
        head.uri = Uri::try_from(format!("http://{}{target}", self.authority))
            .map_err(|error| OriginError::Request(error.into()))?;
        if let Some(value) = &proxy.authorization {
            head.headers.insert(PROXY_AUTHORIZATION, value.clone());
        }
        Ok(())
    }

    /// Opens a connection. It lives in a task on the current event loop until its sender is dropped or the server closes it.
    /// `connect_timeout` begins once the addresses are known.
    pub(super) async fn open(
        &self,
        connect_timeout: Duration,
    ) -> Result<RequestSender, OriginError> {
        let addresses = timeout(connect_timeout.max(MIN_LOOKUP_TIMEOUT), self.resolve()).await;
        let addresses = addresses.map_err(|_| OriginError::TimedOut)??;
        timeout(connect_timeout, self.connect(&addresses))
            .await
            .map_err(|_| OriginError::TimedOut)?
    }

    async fn connect(&self, addresses: &[SocketAddr]) -> Result<RequestSender, OriginError> {
        let mut stream = self.dial(addresses).await?;
        let Some(tls) = &self.tls else {
            return start_http1(Box::new(stream), Instant::now()).map_err(OriginError::Unreachable);
        };
        if let Some(proxy) = &self.proxy {
            let server = format!("{}:{}", self.authority.host(), self.port);
            tunnel::open(&mut stream, proxy, &server).await?;
        }
        let stream = match &self.certificate_pin {
            Some(pin) => {
                Box::pin(self.tls_handshake_with_member(stream, addresses, pin, tls)).await?
            }
            None => {
                self.tls_handshake(stream, tls.clone()).await.map_err(OriginError::unreachable)?
            }
        };
        start_http1(Box::new(stream), Instant::now()).map_err(OriginError::Unreachable)
    }

    async fn dial(&self, addresses: &[SocketAddr]) -> Result<TcpStream, OriginError> {
        let stream = connect_to_any(addresses).await.map_err(|error| self.connect_error(error))?;
        // Disable Nagle's algorithm, which would make a small request wait for the server's delayed ACK.
        stream.set_nodelay(true).map_err(OriginError::unreachable)?;
        Ok(stream)
    }

    async fn tls_handshake(
        &self,
        stream: TcpStream,
        tls: Arc<ClientConfig>,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = self.tls_name.clone().map_or_else(|| self.host.clone().try_into(), Ok);
        TlsConnector::from(tls).connect(name.map_err(io::Error::other)?, stream).await
    }

    /// Performs the TLS handshake with a cluster member. Tries the pinned certificate, then a freshly requested certificate, and finally
    /// the CAs in `tls`. The CAs cover members that run an older release or sit behind a TLS proxy.
    async fn tls_handshake_with_member(
        &self,
        stream: TcpStream,
        addresses: &[SocketAddr],
        pin: &MemberCertificatePin,
        tls: &Arc<ClientConfig>,
    ) -> Result<TlsStream<TcpStream>, OriginError> {
        let config_for = |certificate: Option<Bytes>| {
            certificate
                .map_or_else(|| tls.clone(), |certificate| pinned_tls_config(tls, certificate))
        };
        // tokio-rustls reports TLS errors, such as a rejected certificate, as `InvalidData`.
        let is_tls_error = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;
        let pinned_cert = pin.certificate(PIN_LIFETIME).await;
        let mut result = self.tls_handshake(stream, config_for(pinned_cert.clone())).await;
        if result.as_ref().is_err_and(is_tls_error) {
            let fresh_cert = pin.certificate(Duration::ZERO).await;
            if fresh_cert != pinned_cert {
                let stream = self.dial(addresses).await?;
                result = self.tls_handshake(stream, config_for(fresh_cert)).await;
            }
        }
        if pinned_cert.is_some() && result.as_ref().is_err_and(is_tls_error) {
            let stream = self.dial(addresses).await?;
            result = self.tls_handshake(stream, tls.clone()).await;
        }
        result.map_err(OriginError::unreachable)
    }

    /// Resolves the outgoing proxy, or the server if there is no proxy, to the addresses that the node may connect to.
    async fn resolve(&self) -> Result<Vec<SocketAddr>, OriginError> {
        let forbidden = || OriginError::Forbidden(format!("https://{}", self.authority));
        if let Some(proxy) = &self.proxy {
            if self.must_be_public && !self.seems_public().await {
                return Err(forbidden());
            }
            return look_up(&proxy.host, proxy.port)
                .await
                .map_err(|error| self.connect_error(error));
        }
        let mut addresses =
            look_up(&self.host, self.port).await.map_err(OriginError::unreachable)?;
        if self.must_be_public {
            addresses.retain(|address| is_public(address.ip()));
            if addresses.is_empty() {
                return Err(forbidden());
            }
        }
        Ok(addresses)
    }

    /// Whether the host appears to be on the public internet. Returns `false` for a local name, or if any resolved address is private,
    /// because the outgoing proxy could pick that address. A failed DNS lookup counts as public.
    async fn seems_public(&self) -> bool {
        if is_local_name(&self.host) {
            return false;
        }
        let lookup = timeout(DNS_CHECK_TIMEOUT, look_up(&self.host, self.port)).await;
        lookup.into_iter().flatten().flatten().all(|address| is_public(address.ip()))
    }

    fn connect_error(&self, error: io::Error) -> OriginError {
        match &self.proxy {
            Some(proxy) => {
                OriginError::unreachable(format!("the outgoing proxy {proxy:?}: {error}"))
            }
            None => OriginError::unreachable(error),
        }
    }
}

/// Whether `host` is a local name: it has no dot, or ends in `.localhost`, `.local` or `.internal`.
fn is_local_name(host: &str) -> bool {
    let is_local = |label: &str| {
        ["localhost", "local", "internal"].iter().any(|name| label.eq_ignore_ascii_case(name))
    };
    let last_label = host.trim_end_matches('.').rsplit_once('.').map(|(_, label)| label);
    !host.contains(':') && last_label.is_none_or(is_local)
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_encrypted() { "https" } else { "http" };
        if self.host.contains(':') {
            write!(f, "{scheme}://[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}://{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_without_a_public_domain_are_local() {
        for host in ["localhost", "LocalHost.", "a.localhost", "wiki", "wiki.", "a.b.internal"] {
            assert!(is_local_name(host), "{host}");
        }
        for host in ["cdn.example", "localhost.example.", "2606:4700::1"] {
            assert!(!is_local_name(host), "{host}");
        }
    }
}
