//! The connections of one network thread to the servers of origins.
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::HeaderValue;
use http::uri::{Authority, Scheme};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::connect::ServerAddress;
use super::connection::{RequestSender, TakenSocket, start_http1};
use super::error::OriginError;
use super::fields::generate_via;
use super::login::ConnectionAuthHandshake;
use super::member_pin::{MemberCertificatePin, MemberIdentity};
use crate::route::{OriginAddress, RouteSettings, ServerTrust};
use crate::upstream::counters::{OriginCounter, OriginCounters};

/// Maximum number of connections in use per server. Further requests wait. Tests use a lower value, because some systems have a low limit
/// on open files.
pub(super) const MAX_CONNECTIONS: usize = if cfg!(test) { 24 } else { 4096 };
/// Maximum number of requests per server that are waiting for response headers, so that a burst of misses does not flood the server.
/// Further requests wait. Streaming bodies do not count.
pub(super) const MAX_STARTING_REQUESTS: usize = if cfg!(test) { 8 } else { 256 };
/// Maximum time for which a request counts towards [`MAX_STARTING_REQUESTS`], so that long polls and uploads do not block other requests.
const START_PERMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of idle connections per server. One install uses about this many in bursts, and a new one costs two round trips.
const MAX_IDLE: usize = 96;
/// How long a connection is kept without a request.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum age at which a connection is reused. Without it, a busy connection would never pick up a DNS change.
const MAX_AGE: Duration = Duration::from_mins(5);
/// Maximum number of servers in [`ServerPool::others`]. It can be exceeded while all of them are in use.
const MAX_OTHER_SERVERS: usize = 128;
/// How long an idle connection is assumed to be still open. No common server has a shorter keep-alive timeout.
const MAX_SAFE_IDLE_TIME: Duration = Duration::from_secs(1);
/// How long a server is skipped after it could not be reached.
const UNREACHABLE_BACKOFF: Duration = Duration::from_secs(5);
/// Minimum interval between log messages that all connections to a server are in use, or that a server is forbidden.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Timeout for sending the rest of a request body after the server has already responded.
const UPLOAD_FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// One network thread's connection pool, with an entry for each server that the thread has contacted.
#[derive(Debug)]
pub(super) struct ServerPool {
    tls: Mutex<Arc<ClientConfig>>,
    /// The node's entry in `Via`.
    pub(super) via: HeaderValue,
    pub(super) counters: OriginCounters,
    /// The origins that use no proxy and the default TLS settings, as `[HTTP, HTTPS]` maps. The keys are authority strings, because
    /// `Authority` is slow to hash.
    servers: Mutex<[HashMap<String, Arc<PooledServer>>; 2]>,
    /// The servers that are not origins, or that need a proxy or special TLS settings. Keyed by [`PooledServer::key`], each with the time
    /// of its last request.
    others: Mutex<HashMap<String, (Arc<PooledServer>, Instant)>>,
    /// When a warning about a forbidden server was last logged, for rate limiting.
    forbidden_warned_at: Mutex<Option<Instant>>,
}

/// One server and the connections to it.
#[derive(Debug)]
pub(super) struct PooledServer {
    pub(super) address: ServerAddress,
    /// The pool key: the server's address, trust level, TLS settings and proxy. Only requests with the same key share connections.
    key: String,
    pub(super) counter: Arc<OriginCounter>,
    connection_permits: Arc<Semaphore>,
    start_permits: Semaphore,
    idle: Mutex<IdleConnections>,
    /// Until when the server is skipped because it could not be reached.
    skipped_until: Mutex<Option<Instant>>,
    /// When a warning about reaching the connection limits was last logged, for rate limiting.
    limit_warned_at: Mutex<Option<Instant>>,
}

/// The connections that are kept for later requests.
#[derive(Debug, Default)]
struct IdleConnections {
    /// The idle connections, the most recently used last.
    connections: Vec<IdleConnection>,
    /// Whether the background task that closes expired idle connections is running.
    has_reaper: bool,
}

#[derive(Debug)]
struct IdleConnection {
    sender: RequestSender,
    idle_since: Instant,
}

/// A connection checked out of the pool for one request. It is reused only if it is explicitly given back.
#[derive(Debug)]
pub(super) struct PooledConnection {
    pub(super) sender: RequestSender,
    /// Whether the connection was used for an earlier request. The server may close such a connection just as a new request is sent.
    pub(super) is_reused: bool,
    /// Whether the server closes the connection after this response.
    pub(super) will_close: bool,
    /// Whether the request has a body, which hyper may still be sending during the response.
    pub(super) is_upload: bool,
    /// Which request may use the connection next.
    pub(super) next_user: ReusableBy,
    permit: ConnectionPermit,
}

/// Who may use a connection after its response.
#[derive(Debug)]
pub(super) enum ReusableBy {
    /// Any request may reuse the connection.
    Any,
    /// Only the client that is partway through an NTLM or Negotiate handshake on the connection.
    Client(ConnectionAuthHandshake),
    /// The connection must not be reused, because it may be authenticated as one user.
    None,
}

/// A permit to use one connection to a server, counted against [`MAX_CONNECTIONS`].
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    server: Arc<PooledServer>,
    _permit: OwnedSemaphorePermit,
}

/// A permit that a request holds while it waits for response headers, counted against [`MAX_STARTING_REQUESTS`].
#[derive(Debug)]
pub(super) struct StartPermit<'a> {
    _permit: SemaphorePermit<'a>,
}

/// Which idle connections a request may reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionReuse {
    /// Reuse any idle connection, because the request can be retried if the connection turns out to be closed.
    Any,
    /// Only a connection that was used so recently that the server is unlikely to have closed it.
    RecentlyUsed,
    /// Open a new connection instead of reusing an idle one.
    Never,
}

impl ServerPool {
    pub(super) fn new(tls: Arc<ClientConfig>) -> Self {
        Self::with_via(tls, generate_via())
    }

    /// Creates an empty pool for another network thread, with the same TLS settings and `Via` entry.
    pub(super) fn for_another_thread(&self) -> Self {
        Self { counters: self.counters.for_another_thread(), ..self.for_members() }
    }

    /// Creates an empty pool for connections to cluster members. It has separate counters, so that their failures do not count as origin
    /// failures.
    pub(super) fn for_members(&self) -> Self {
        let pool = Self::with_via(self.tls.lock().clone(), self.via.clone());
        Self { counters: OriginCounters::for_members(), ..pool }
    }

    fn with_via(tls: Arc<ClientConfig>, via: HeaderValue) -> Self {
        let tls = Mutex::new(tls);
        Self {
            tls,
            via,
            counters: OriginCounters::default(),
            servers: Mutex::default(),
            others: Mutex::default(),
            forbidden_warned_at: Mutex::default(),
        }
    }

    /// Applies a new configuration: sets the default TLS settings, and drops the pool entries that may be outdated. See
    /// [`super::OriginClient::reconfigure`].
    pub(super) fn reconfigure(&self, routes: &[RouteSettings], tls: &Arc<ClientConfig>) {
        *self.tls.lock() = tls.clone();
        let is_configured = |authority: &str| {
            routes.iter().flat_map(|route| &route.origins).any(|origin| {
                matches!(origin, OriginAddress::Server { scheme, authority: origin_authority, .. }
                    if *scheme != Scheme::HTTPS && origin_authority == authority)
            })
        };
        let [http_servers, https_servers] = &mut *self.servers.lock();
        http_servers.retain(|authority, _| is_configured(authority));
        // Drop all TLS servers, because their settings and open connections rely on the previously trusted certificates.
        https_servers.clear();
        self.others.lock().clear();
    }

    /// Returns the pool entry for a server with the route's TLS and proxy settings, creating the entry if needed. `trust` says why the
    /// route may contact the server, and each reason gets separate connections.
    pub(super) fn server(
        &self,
        scheme: &Scheme,
        authority: &Authority,
        settings: &RouteSettings,
        trust: ServerTrust,
    ) -> Arc<PooledServer> {
        if trust != ServerTrust::Origin || settings.tls.is_some() || settings.proxy.is_some() {
            return self.other_server(scheme, authority, settings, trust, None);
        }
        let servers = &mut self.servers.lock()[usize::from(*scheme == Scheme::HTTPS)];
        if let Some(server) = servers.get(authority.as_str()) {
            return server.clone();
        }
        let address = ServerAddress::new(scheme, authority, settings, trust, &self.tls.lock());
        let key = address.to_string();
        let server = PooledServer::new(self.counters.of(&key), address, key);
        servers.insert(authority.to_string(), server.clone());
        server
    }

    /// Returns the pool entry for one of the route's origins. If `member` is given, the server is that cluster member, and HTTPS
    /// connections pin its certificate.
    pub(super) fn origin(
        &self,
        scheme: &Scheme,
        authority: &Authority,
        settings: &RouteSettings,
        member: Option<&Arc<dyn MemberIdentity>>,
    ) -> Arc<PooledServer> {
        if member.is_some() && *scheme == Scheme::HTTPS {
            self.other_server(scheme, authority, settings, ServerTrust::Origin, member)
        } else {
            self.server(scheme, authority, settings, ServerTrust::Origin)
        }
    }

    fn other_server(
        &self,
        scheme: &Scheme,
        authority: &Authority,
        settings: &RouteSettings,
        trust: ServerTrust,
        member: Option<&Arc<dyn MemberIdentity>>,
    ) -> Arc<PooledServer> {
        let tls_fingerprint =
            settings.tls.as_ref().map_or("", |tls_fingerprint| &tls_fingerprint.fingerprint);
        let proxy_fingerprint = settings
            .proxy_for(authority)
            .map_or("", |proxy_fingerprint| &proxy_fingerprint.fingerprint);
        // Include the member ID in the pool key, because another member may later take over the same address.
        let member_id = member.map(|member| member.id());
        let key = format!(
            "{scheme}://{authority} {trust:?} {tls_fingerprint} {proxy_fingerprint} {member_id:?}"
        );
        let mut others = self.others.lock();
        if let Some((server, last_used)) = others.get_mut(&key) {
            *last_used = Instant::now();
            return server.clone();
        }
        while others.len() >= MAX_OTHER_SERVERS {
            let idle = others.values().filter(|(server, _)| Arc::strong_count(server) == 1);
            let Some((oldest, _)) = idle.min_by_key(|(_, last_used)| *last_used).cloned() else {
                break;
            };
            others.remove(&oldest.key);
        }
        let mut address = ServerAddress::new(scheme, authority, settings, trust, &self.tls.lock());
        address.certificate_pin = member.cloned().map(MemberCertificatePin::new);
        let counter = match trust {
            ServerTrust::Origin => self.counters.of(&address.to_string()),
            ServerTrust::Allowlisted | ServerTrust::Public => {
                self.counters.for_other_server(&address.to_string())
            }
        };
        let server = PooledServer::new(counter, address, key.clone());
        others.insert(key, (server.clone(), Instant::now()));
        server
    }

    /// Logs a rate-limited warning that an origin linked or redirected to a server that the route may not contact.
    pub(super) fn warn_forbidden(&self, error: &OriginError) {
        let mut warned_at = self.forbidden_warned_at.lock();
        if warned_at.is_none_or(|warned_at| warned_at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!("{error}");
        }
    }
}

impl PooledServer {
    fn new(counter: Arc<OriginCounter>, address: ServerAddress, key: String) -> Arc<Self> {
        Arc::new(Self {
            address,
            key,
            counter,
            connection_permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            start_permits: Semaphore::new(MAX_STARTING_REQUESTS),
            idle: Mutex::default(),
            skipped_until: Mutex::default(),
            limit_warned_at: Mutex::default(),
        })
    }

    /// Whether to skip this server because it was recently unreachable. When the backoff expires, one request is let through as a probe,
    /// and the backoff restarts for all other requests.
    pub(super) fn is_skipped(&self) -> bool {
        let mut skipped_until = self.skipped_until.lock();
        let now = Instant::now();
        match *skipped_until {
            Some(until) if now < until => true,
            Some(_) => {
                *skipped_until = Some(now + UNREACHABLE_BACKOFF);
                false
            }
            None => false,
        }
    }

    /// Notes that the server has answered, so that it is not skipped any longer.
    pub(super) fn mark_reachable(&self) {
        *self.skipped_until.lock() = None;
    }

    /// Acquires permits under [`MAX_CONNECTIONS`] and [`MAX_STARTING_REQUESTS`], waiting at most `timeout`.
    pub(super) async fn acquire_permits(
        self: &Arc<Self>,
        timeout: Duration,
    ) -> Result<(ConnectionPermit, StartPermit<'_>), OriginError> {
        let permits = self
            .connection_permits
            .clone()
            .try_acquire_owned()
            .ok()
            .zip(self.start_permits.try_acquire().ok());
        let (connection_permit, start_permit) = if let Some(permits) = permits {
            permits
        } else {
            self.warn_saturated();
            let acquire_both = async {
                let connection_permit =
                    self.connection_permits.clone().acquire_owned().await.ok()?;
                Some((connection_permit, self.start_permits.acquire().await.ok()?))
            };
            tokio::time::timeout(timeout, acquire_both)
                .await
                .ok()
                .flatten()
                .ok_or(OriginError::PoolExhausted)?
        };
        Ok((
            ConnectionPermit { server: self.clone(), _permit: connection_permit },
            StartPermit { _permit: start_permit },
        ))
    }

    fn warn_saturated(&self) {
        let mut limit_warned_at = self.limit_warned_at.lock();
        if limit_warned_at.is_none_or(|warned_at| warned_at.elapsed() >= WARNING_INTERVAL) {
            *limit_warned_at = Some(Instant::now());
            tracing::warn!(
                origin = %self.address,
                "requests wait, because a network thread may have {MAX_STARTING_REQUESTS} new requests and {MAX_CONNECTIONS} connections to an origin"
            );
        }
    }

    fn store_for_reuse(self: &Arc<Self>, sender: RequestSender, next_user: ReusableBy) {
        match next_user {
            ReusableBy::Any => {}
            ReusableBy::Client(handshake) => {
                return handshake.save_connection(self.key.clone(), sender);
            }
            ReusableBy::None => return,
        }
        let mut idle = self.idle.lock();
        if idle.connections.len() >= MAX_IDLE {
            idle.connections.remove(0);
        }
        idle.connections.push(IdleConnection { sender, idle_since: Instant::now() });
        if !std::mem::replace(&mut idle.has_reaper, true) {
            tokio::spawn(reap_idle_connections(Arc::downgrade(self)));
        }
    }

    /// Closes expired idle connections. Returns the time at which the oldest remaining connection became idle.
    fn close_expired(&self) -> Option<Instant> {
        let mut idle = self.idle.lock();
        idle.connections.retain(|connection| {
            !connection.sender.is_closed() && connection.idle_since.elapsed() < IDLE_TIMEOUT
        });
        let oldest = idle.connections.first().map(|connection| connection.idle_since);
        idle.has_reaper = oldest.is_some();
        oldest
    }
}

impl StartPermit<'_> {
    /// Awaits the response headers. Releases this permit when they arrive or after [`START_PERMIT_TIMEOUT`], whichever comes first.
    pub(super) async fn hold_until<F: Future>(self, mut head: Pin<&mut F>) -> F::Output {
        if let Ok(head) = tokio::time::timeout(START_PERMIT_TIMEOUT, head.as_mut()).await {
            return head;
        }
        drop(self);
        head.await
    }
}

impl ConnectionPermit {
    /// Gets a connection. Prefers the connection of an ongoing authentication `handshake`, then an idle connection, and otherwise opens a
    /// new one.
    pub(super) async fn connect(
        self,
        reuse: ConnectionReuse,
        handshake: Option<&ConnectionAuthHandshake>,
        timeout: Duration,
    ) -> Result<PooledConnection, OriginError> {
        let handshake_sender =
            handshake.and_then(|handshake| handshake.take_connection(&self.server.key));
        if let Some(sender) = handshake_sender.or_else(|| self.take_idle(reuse)) {
            return Ok(self.into_connection(sender, true));
        }
        // Box the future. Connections are rarely opened, and this state is larger than all the rest of a request's future.
        let attempt = Box::pin(self.server.address.open(timeout)).await;
        let mut skipped_until = self.server.skipped_until.lock();
        let error = match attempt {
            Ok(sender) => {
                *skipped_until = None;
                drop(skipped_until);
                return Ok(self.into_connection(sender, false));
            }
            Err(error @ OriginError::Forbidden(_)) => return Err(error),
            Err(error) => error,
        };
        if skipped_until.is_none() && !self.server.counter.log_unreachable(&error) {
            let error: &dyn std::error::Error = &error;
            tracing::warn!(origin = %self.server.address, error, "an origin cannot be reached");
        }
        *skipped_until = Some(Instant::now() + UNREACHABLE_BACKOFF);
        Err(error)
    }

    fn into_connection(self, sender: RequestSender, is_reused: bool) -> PooledConnection {
        PooledConnection {
            sender,
            is_reused,
            will_close: false,
            is_upload: false,
            next_user: ReusableBy::Any,
            permit: self,
        }
    }

    fn take_idle(&self, reuse: ConnectionReuse) -> Option<RequestSender> {
        let max_idle_time = match reuse {
            ConnectionReuse::Any => IDLE_TIMEOUT,
            ConnectionReuse::RecentlyUsed => MAX_SAFE_IDLE_TIME,
            ConnectionReuse::Never => return None,
        };
        let mut idle = self.server.idle.lock();
        let now = Instant::now();
        while let Some(connection) =
            idle.connections.pop_if(|connection| now - connection.idle_since < max_idle_time)
        {
            if connection.sender.is_ready() && now - connection.sender.opened < MAX_AGE {
                return Some(connection.sender);
            }
        }
        None
    }
}

impl PooledConnection {
    pub(super) fn address(&self) -> &ServerAddress {
        &self.permit.server.address
    }

    /// Returns a socket to the pool after its response body was read directly, bypassing hyper. Closes the socket if it cannot be reused.
    pub(super) fn release_socket(self, socket: TakenSocket) {
        if !self.will_close
            && socket.is_flushed
            && let Ok(sender) = start_http1(socket.io, self.sender.opened)
        {
            self.permit.server.store_for_reuse(sender, self.next_user);
        }
    }

    /// Returns the connection to the pool if it can be reused. Call this only after the whole response has arrived.
    pub(super) fn release(self) {
        let Self { mut sender, permit, will_close, next_user, .. } = self;
        if sender.is_ready() {
            permit.server.store_for_reuse(sender, next_user);
        } else if will_close {
            sender.abort();
        } else if !sender.is_closed() {
            // The server responded before it had received the whole request. Let the upload finish in the background before reusing the
            // connection.
            tokio::spawn(async move {
                match tokio::time::timeout(UPLOAD_FINISH_TIMEOUT, sender.ready()).await {
                    Ok(Ok(())) => permit.server.store_for_reuse(sender, next_user),
                    Ok(Err(_)) => {}
                    Err(_) => sender.abort(),
                }
            });
        }
    }
}

/// Closes connections that were not used for a while. Ends when none is left.
async fn reap_idle_connections(server: Weak<PooledServer>) {
    while let Some(oldest) = server.upgrade().and_then(|server| server.close_expired()) {
        tokio::time::sleep_until(oldest + IDLE_TIMEOUT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::tls::tls_config;

    #[test]
    fn servers_that_no_route_names_are_apart_and_bounded() {
        let pool = ServerPool::new(tls_config(&[], false).expect("TLS settings"));
        let settings = RouteSettings::new(Vec::new());
        let server = |host: &str, reach| {
            pool.server(&Scheme::HTTPS, &host.parse().expect("a host"), &settings, reach)
        };
        let busy = server("a.example", ServerTrust::Public);
        for reach in [ServerTrust::Origin, ServerTrust::Allowlisted] {
            assert!(!Arc::ptr_eq(&busy, &server("a.example", reach)));
        }
        for number in 0..3 * MAX_OTHER_SERVERS {
            server(&format!("{number}.example"), ServerTrust::Public);
        }
        assert_eq!(pool.others.lock().len(), MAX_OTHER_SERVERS);
        assert!(Arc::ptr_eq(&busy, &server("a.example", ServerTrust::Public)));
        let one = server("b.example", ServerTrust::Origin);
        let other = server("c.example", ServerTrust::Origin);
        assert!(!Arc::ptr_eq(&one.counter, &other.counter), "origins keep their own counters");
    }
}
