//! Runs discovery handshakes (greetings) with the peers, as both client and server.
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::announcement::{Announcement, GreetingRound, HostStatus, JoinStage, PublicKeyBytes};
use super::names::{PeerList, PeerName};
use crate::ids::NodeKey;
use crate::net::NetLimits;
use crate::net::greeting::{self, GreetingOutcome};
use crate::net::half_open::HandshakeLimiter;
use crate::net::refusals::{Refusal, RefusalCounters};
use crate::node::cluster::{Cluster, Node};
use crate::node::later::DeferredWeak;

/// The timeout of one discovery handshake, including the time to connect.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after `accept` fails, for example because no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Starts and accepts discovery handshakes, in which nodes prove that they know the cluster secret.
#[derive(Debug)]
pub(super) struct Greeter {
    pub(super) peer_list: PeerList,
    pub(super) key: PublicKeyBytes,
    pub(super) listen_ip: IpAddr,
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) stage: Mutex<JoinStage>,
    pub(super) node: DeferredWeak<Node>,
}

impl Greeter {
    /// Runs a discovery handshake with each of `names` concurrently.
    pub(super) async fn greet_all(self: &Arc<Self>, names: Vec<PeerName>) -> GreetingRound {
        let greet_one = |name| {
            let greeter = Arc::clone(self);
            async move {
                let outcome = greeter.resolve_and_greet(&name).await;
                (name, outcome)
            }
        };
        let mut outcome = names.into_iter().map(greet_one).collect::<JoinSet<_>>().join_all().await;
        outcome.sort_by(|(first, _), (second, _)| first.cmp(second));
        GreetingRound(outcome)
    }

    async fn resolve_and_greet(&self, name: &PeerName) -> HostStatus {
        let mut addresses = match name.resolve().await {
            Ok(addresses) => addresses,
            Err(error) => return HostStatus::Failed(format!("is not in DNS ({error})")),
        };
        // Replace loopback addresses with this node's listen address, because Debian resolves a machine's own name to loopback.
        if !self.listen_ip.is_loopback() && !self.listen_ip.is_unspecified() {
            addresses
                .iter_mut()
                .filter(|address| address.ip().is_loopback())
                .for_each(|address| address.set_ip(self.listen_ip));
        }
        let mut status = HostStatus::Failed("has no address".to_owned());
        for address in addresses {
            status = match (status, self.greet(address).await) {
                (HostStatus::Node(first), Ok(GreetingOutcome::Proved(other)))
                    if first.key != other.key =>
                {
                    return HostStatus::Failed("leads to several nodes".to_owned());
                }
                (_, Ok(GreetingOutcome::Proved(node))) | (HostStatus::Node(node), _) => {
                    HostStatus::Node(node)
                }
                (_, Ok(GreetingOutcome::OtherSecret { is_member }))
                | (HostStatus::OtherSecret { is_member }, _) => {
                    HostStatus::OtherSecret { is_member }
                }
                (_, Err(error)) => {
                    HostStatus::Failed(format!("does not answer by TCP at {address} ({error})"))
                }
            };
        }
        status
    }

    async fn greet(&self, address: SocketAddr) -> io::Result<GreetingOutcome<Announcement>> {
        let handshake = async {
            greeting::greet(
                TcpStream::connect(address).await?,
                &self.peer_list.secret,
                &self.announcement(),
            )
            .await
        };
        let outcome = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        if let GreetingOutcome::Proved(announcement) = &outcome {
            self.hint_addresses(announcement);
        }
        Ok(outcome)
    }

    /// Accepts discovery handshakes until the future is dropped.
    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener) {
        let limits = NetLimits::default();
        let half_open = HandshakeLimiter::new(limits.half_open, limits.half_open_each);
        let refusals = Arc::new(RefusalCounters::default());
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let Some(permit) = half_open.try_acquire(from.ip()) else { continue };
            let greeter = Arc::clone(&self);
            let refusals = Arc::clone(&refusals);
            tokio::spawn(async move {
                match greeter.accept_greeting(stream).await {
                    Ok(GreetingOutcome::Proved(announcement)) => {
                        greeter.hint_addresses(&announcement);
                    }
                    Ok(GreetingOutcome::OtherSecret { .. }) => {
                        refusals.count(
                            Refusal::Stranger,
                            format_args!("the node at {} has another cluster secret", from.ip()),
                        );
                    }
                    Err(error) => tracing::debug!(%from, %error, "a greeting failed"),
                }
                drop(permit);
            });
        }
    }

    async fn accept_greeting(
        &self,
        stream: TcpStream,
    ) -> io::Result<GreetingOutcome<Announcement>> {
        let announcement = self.announcement();
        let is_member = matches!(announcement.stage, JoinStage::Member { .. });
        timeout(
            HANDSHAKE_TIMEOUT,
            greeting::accept_greeting(stream, &self.peer_list.secret, &announcement, is_member),
        )
        .await?
    }

    fn announcement(&self) -> Announcement {
        let mut stage = *self.stage.lock();
        if let (JoinStage::Member { admits, .. }, Some(node)) = (&mut stage, self.node.upgrade()) {
            *admits = node.admission.standing_ticket.get().is_some() && Cluster(node).may_serve();
        }
        Announcement { key: self.key, addresses: self.addresses.clone(), stage }
    }

    /// Gives the network layer the addresses that a peer announced in a discovery handshake. Both sides of a handshake do this, so two
    /// nodes can reconnect even if only one has a current DNS record.
    fn hint_addresses(&self, announcement: &Announcement) {
        if let Some(node) = self.node.upgrade() {
            node.peers.network.hint(&NodeKey(announcement.key), &announcement.addresses);
        }
    }
}
