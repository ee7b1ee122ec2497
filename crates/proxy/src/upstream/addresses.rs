//! Finds the addresses of a host, and connects to the first one that answers (RFC 8305).
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::OnceCell;

use crate::bounded_table::BoundedTable;

/// Delay before the next address is tried in parallel with the current one (RFC 8305 §5).
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How long the addresses of a host are reused. The system's resolver does not tell their lifetime, so this covers only a burst.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(5);
const MAX_HOSTS: usize = 256;

/// One table for all network threads, which also share the system's resolver.
static LOOKUPS: LazyLock<HostLookups> = LazyLock::new(HostLookups::default);

/// The running and the recent lookups, by host and port.
#[derive(Default)]
struct HostLookups(BoundedTable<Arc<OnceCell<FinishedLookup>>, MAX_HOSTS>);

struct FinishedLookup {
    result: Result<Vec<SocketAddr>, Arc<io::Error>>,
    finished_at: Instant,
}

impl HostLookups {
    /// Runs `lookup` unless another one for `host` is running or has just succeeded. An error reaches only those that wait for it.
    async fn share(
        &self,
        host: (&str, u16),
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let is_current = |lookup: &FinishedLookup| {
            lookup.result.is_ok() && lookup.finished_at.elapsed() < LOOKUP_LIFETIME
        };
        let shared = self.0.get_or_renew(host, |shared, _| shared.get().is_none_or(is_current));
        let run = || async {
            FinishedLookup { result: lookup.await.map_err(Arc::new), finished_at: Instant::now() }
        };
        let result = shared.get_or_init(run).await.result.clone();
        result.map_err(|error| io::Error::new(error.kind(), error))
    }
}

/// Returns the addresses of `host` in the system's order of preference.
pub(super) async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    LOOKUPS.share((host, port), async { Ok(lookup_host((host, port)).await?.collect()) }).await
}

/// Connects to the first address that answers. Each one gets a head start before the next one is tried as well, so that a host with
/// one dead address is reached quickly.
pub(super) async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut pending_attempts =
        alternate_families(addresses).into_iter().map(TcpStream::connect).peekable();
    let mut running_attempts = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    loop {
        match pending_attempts.next() {
            Some(attempt) => running_attempts.push(attempt),
            None if running_attempts.is_empty() => return Err(last_error),
            None => {}
        }
        let result = if pending_attempts.peek().is_none() {
            running_attempts.next().await
        } else {
            tokio::time::timeout(CONNECTION_ATTEMPT_DELAY, running_attempts.next())
                .await
                .unwrap_or_default()
        };
        match result {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => last_error = error,
            None => {}
        }
    }
}

/// Lets IPv6 and IPv4 take turns, so that a dead route of one family costs a single head start (RFC 8305 §4).
fn alternate_families(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<SocketAddr>, Vec<_>) =
        addresses.iter().partition(|address| address.is_ipv6() == prefers_ipv6);
    let turns = 0..preferred.len().max(others.len());
    turns.flat_map(|turn| [preferred.get(turn), others.get(turn)]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::{join, join_all};
    use http::uri::{Authority, Scheme};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::route::{RouteSettings, ServerTrust};
    use crate::upstream::connect::ServerAddress;
    use crate::upstream::tls_config;

    fn parse(addresses: &str) -> Vec<SocketAddr> {
        let addresses = addresses.split_whitespace();
        addresses.map(|address| SocketAddr::new(address.parse().unwrap(), 80)).collect()
    }

    #[test]
    fn families_take_turns_and_keep_their_order() {
        for (sorted, tried) in [
            ("::1 ::2 ::3 0.0.0.1 0.0.0.2", "::1 0.0.0.1 ::2 0.0.0.2 ::3"),
            ("0.0.0.1 ::1 ::2 ::3", "0.0.0.1 ::1 ::2 ::3"),
            ("0.0.0.2 0.0.0.1", "0.0.0.2 0.0.0.1"),
            ("", ""),
        ] {
            assert_eq!(alternate_families(&parse(sorted)), parse(tried));
        }
    }

    #[tokio::test]
    async fn the_other_family_is_tried_before_the_second_address_of_the_first() {
        let dead = TcpSocket::new_v4().unwrap();
        dead.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let second = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let as_ipv6 = |address: io::Result<SocketAddr>| {
            format!("[::ffff:127.0.0.1]:{}", address.unwrap().port()).parse().unwrap()
        };
        let ipv4 = other.local_addr().unwrap();
        let addresses = [as_ipv6(dead.local_addr()), as_ipv6(second.local_addr()), ipv4];
        assert_eq!(connect_to_any(&addresses).await.unwrap().peer_addr().unwrap(), ipv4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_waits_for_a_running_lookup_that_repeats_a_lost_query() {
        // Only the running lookup knows the listener. The port in the name refuses connections.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let named = TcpSocket::new_v4().unwrap();
        named.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let port = named.local_addr().unwrap().port();
        let lookup = LOOKUPS.share(("localhost", port), async {
            for _ in 0..50 {
                tokio::time::advance(Duration::from_millis(100)).await;
            }
            tokio::time::resume();
            Ok(vec![listener.local_addr()?])
        });
        let authority: Authority = format!("localhost:{port}").parse().unwrap();
        let tls = tls_config(&[], false).unwrap();
        let route = RouteSettings::new(vec![format!("http://{authority}").parse().unwrap()]);
        let server =
            ServerAddress::new(&Scheme::HTTP, &authority, &route, ServerTrust::Origin, &tls);
        let (_, connection) = join(lookup, server.open(Duration::from_secs(4))).await;
        assert_eq!(connection.err().map(|error| error.to_string()), None);
    }

    #[tokio::test]
    async fn a_burst_shares_one_lookup_and_an_error_is_not_remembered() {
        let lookups = HostLookups::default();
        let count = Cell::new(0);
        let burst = async |host, answer: Option<&str>| {
            let lookup = || async {
                count.set(count.get() + 1);
                tokio::task::yield_now().await;
                answer.map(parse).ok_or(io::Error::other("no answer"))
            };
            let results = join_all((0..20).map(|_| lookups.share((host, 80), lookup()))).await;
            let mut results: Vec<_> = results.into_iter().map(Result::ok).collect();
            results.dedup();
            (results, count.get())
        };
        assert_eq!(burst("a", None).await, (vec![None], 1));
        assert_eq!(burst("a", Some("::1")).await, (vec![Some(parse("::1"))], 2));
        assert_eq!(burst("a", Some("::2")).await, (vec![Some(parse("::1"))], 2));
        assert_eq!(burst("b", Some("::2")).await, (vec![Some(parse("::2"))], 3));
    }
}
