//! The client of a connection, which may be behind proxies.
use std::net::{IpAddr, SocketAddr};

use parking_lot::Mutex;
use straightway_proxy::ConnectionAuthHandshake;

/// Identifies a connection's client. This is the socket's peer, unless a trusted proxy or cluster member forwards the original client's
/// address.
#[derive(Debug)]
pub(crate) struct ConnectionClient {
    /// The socket's remote address.
    peer: Option<SocketAddr>,
    /// Information about the client from trusted proxies and members.
    reported: Mutex<ReportedClient>,
}

#[derive(Debug, Default)]
struct ReportedClient {
    /// The client address from the connection's PROXY protocol header, if any.
    connection_address: Option<SocketAddr>,
    /// The client address from the current request's forwarding headers, if it differs from the connection's client address.
    forwarded_ip: Option<IpAddr>,
    /// Whether the original client used HTTPS, according to the forwarding headers. `None` if they do not say.
    is_https: Option<bool>,
    /// Whether another cluster member sent the request. That member has already applied the rate limits to its client.
    is_member: bool,
    /// Whether the connection may carry requests of several clients, because it comes from a trusted proxy or a cluster member.
    is_shared: bool,
    /// The state of an NTLM or Negotiate login at an origin, which must complete on a single connection. Created on first use.
    handshake: Option<ConnectionAuthHandshake>,
}

/// The original client's address and scheme, from a request's forwarding headers.
pub(super) struct ForwardedClient {
    pub(super) client: IpAddr,
    /// Whether the original client used HTTPS, according to the forwarding headers. `None` if they do not say.
    pub(super) is_https: Option<bool>,
}

impl ConnectionClient {
    pub(super) fn new(peer: Option<SocketAddr>) -> Self {
        Self { peer, reported: Mutex::default() }
    }

    /// Creates the client state for a new HTTP/2 stream, which inherits the addresses of `connection`.
    pub(super) fn for_stream(connection: &Self) -> Self {
        let reported = ReportedClient {
            connection_address: connection.reported.lock().connection_address,
            ..ReportedClient::default()
        };
        Self { peer: connection.peer, reported: Mutex::new(reported) }
    }

    /// Returns the socket's remote address.
    pub(super) fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// Records the client address from the connection's PROXY protocol header.
    pub(crate) fn set_proxy_protocol_client(&self, client: SocketAddr) {
        self.reported.lock().connection_address = Some(client);
    }

    /// The client's address. The port is 0 if the address comes from a forwarding header.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let reported = self.reported.lock();
        let forwarded_address = reported.forwarded_ip.map(|address| SocketAddr::new(address, 0));
        forwarded_address.or(reported.connection_address).or(self.peer)
    }

    /// Returns the client address from the PROXY protocol header, or else the socket's remote address. Ignores HTTP forwarding headers.
    pub(super) fn connection_ip(&self) -> Option<IpAddr> {
        self.reported.lock().connection_address.or(self.peer).map(|peer| peer.ip())
    }

    /// Records the client of the current request. `forwarded` must be `None` unless a trusted proxy or a cluster member sent the request.
    pub(super) fn identify(&self, forwarded: Option<ForwardedClient>, is_member: bool) {
        let mut reported = self.reported.lock();
        let connection_ip =
            reported.connection_address.or(self.peer).map(|peer| peer.ip().to_canonical());
        let client = forwarded.as_ref().map(|forwarded| forwarded.client);
        reported.forwarded_ip = client.filter(|client| Some(*client) != connection_ip);
        reported.is_shared = is_member || forwarded.is_some();
        reported.is_https = forwarded.and_then(|forwarded| forwarded.is_https);
        reported.is_member = is_member;
    }

    /// Whether the original client used HTTPS, as reported by a trusted proxy or cluster member. Returns `None` if no scheme was reported.
    pub(super) fn is_https(&self) -> Option<bool> {
        self.reported.lock().is_https
    }

    /// Whether the current request was authenticated as coming from another cluster member.
    pub(super) fn is_member(&self) -> bool {
        self.reported.lock().is_member
    }

    /// Returns this connection's state for an NTLM or Negotiate login at an origin. Returns `None` for a connection from a proxy or a
    /// cluster member, because its many clients must not share a login.
    pub(super) fn handshake(&self) -> Option<ConnectionAuthHandshake> {
        let mut reported = self.reported.lock();
        (!reported.is_shared).then(|| reported.handshake.get_or_insert_default().clone())
    }

    /// Returns the client address to rate-limit. Returns `None` if the address is unknown, or if the request comes from a cluster member,
    /// which has already limited its client.
    pub(crate) fn rate_limit_ip(&self) -> Option<IpAddr> {
        if self.reported.lock().is_member {
            None
        } else {
            Some(self.address()?.ip().to_canonical())
        }
    }
}
