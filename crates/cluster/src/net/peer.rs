//! A peer: its addresses, its connections in both directions, and the limits for it.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use iroh::endpoint::Connection;
use parking_lot::{Mutex, RwLock};
use straightway_wire::raft::Lane;
use straightway_wire::{Agreed, Hello, Pending};
use tokio::sync::{Semaphore, watch};

use super::close::CloseCode;
use super::endpoint;
use super::lane::{LaneStats, OutLane};
use super::limits::NetLimits;
use super::members::MemberAddress;
use super::silence::{SignsOfLife, SilenceAction, SilenceDetector};
use crate::ids::{NodeKey, RaftId};

/// Maximum number of discovered addresses that are used per peer.
const MAX_HINTED_ADDRESSES: usize = 8;

/// The purpose of a transfer. Each kind has a separate concurrency limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferSort {
    /// An object is copied from one member's store to another's, as fast as both stores allow.
    Store,
    /// An object is streamed to a client, so a slow client slows the transfer.
    Read,
    /// A Raft snapshot, which a lagging member needs in order to catch up.
    Snapshot,
}

/// Statistics of this node's connections to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStats {
    /// The peer's ID.
    pub id: RaftId,
    /// The peer's key.
    pub key: NodeKey,
    /// QUIC's round-trip time estimate for the outbound control connection, or `None` if it is down.
    pub round_trip: Option<Duration>,
    /// The peer's boot counter, which grows with each of its restarts, from its latest handshake. 0 before the first handshake.
    pub boot: u64,
    /// Counters of the control connection, which carries votes, heartbeats and RPCs.
    pub control: LaneStats,
    /// Counters of the connection that carries Raft log entries.
    pub append: LaneStats,
    /// Whether this node has an outbound connection to the peer for object and snapshot transfers.
    pub bulk: bool,
    /// Whether the peer has an inbound connection of each kind: `[control, append, bulk]`.
    pub inbound: [bool; 3],
}

/// A peer's inbound connections, all opened since the peer last restarted.
#[derive(Debug, Default)]
struct InboundConnections {
    boot: u64,
    connections: [Option<Connection>; 3],
    /// The `Hello` frame that began each inbound connection, indexed by [`Lane`].
    hellos: [Option<Hello>; 3],
}

/// Addresses of a peer.
#[derive(Debug, Default)]
struct Addresses {
    /// The addresses that are registered for the peer in the cluster's member list.
    registered: Vec<SocketAddr>,
    /// Unverified addresses from discovery. The most recent hint replaces earlier ones.
    discovered: Vec<SocketAddr>,
    /// When newly discovered addresses last triggered a connection attempt.
    last_hint_dial: Option<Instant>,
}

/// This node's state for one other member: its addresses, connections and concurrency limits.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) id: RaftId,
    pub(crate) key: NodeKey,
    addresses: RwLock<Addresses>,
    control: OutLane,
    append: OutLane,
    /// Held while the connection for transfers is being opened, so that concurrent callers share one connection.
    pub(crate) bulk_dial_lock: tokio::sync::Mutex<()>,
    bulk_connection: Mutex<Option<Connection>>,
    inbound: Mutex<InboundConnections>,
    /// The memory budgets for received but unprocessed messages, as `[control, append]`. One permit is one byte.
    inbound_budgets: [Arc<Semaphore>; 2],
    /// Limits the number of concurrent RPCs from the peer.
    pub(crate) inbound_call_permits: Arc<Semaphore>,
    /// Limits the concurrent transfers that this node starts, indexed by [`TransferSort`].
    outbound_transfers: [Arc<Semaphore>; 3],
    /// Limits the concurrent object and snapshot transfers that the peer starts.
    pub(crate) inbound_transfers: Arc<Semaphore>,
    /// Calls that wait for the peer's answer.
    pub(crate) pending_calls: Pending,
    /// The cached secret that [`super::Network::exporter_key`] derives from the TLS session with this peer. Cleared by each new connection.
    pub(crate) exported_key: Mutex<Option<[u8; 32]>>,
    silence_detector: Mutex<SilenceDetector>,
    stop: watch::Sender<bool>,
}

impl Peer {
    pub(crate) fn new(member: &MemberAddress, limits: &NetLimits) -> Self {
        let permits = |count: usize| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        Self {
            id: member.id,
            key: member.key,
            addresses: RwLock::new(Addresses {
                registered: member.addresses.clone(),
                ..Addresses::default()
            }),
            control: OutLane::new(Lane::Control, limits.control_queue),
            append: OutLane::new(Lane::Append, limits.append_queue),
            bulk_dial_lock: tokio::sync::Mutex::new(()),
            bulk_connection: Mutex::new(None),
            inbound: Mutex::new(InboundConnections::default()),
            inbound_budgets: [Lane::Control, Lane::Append]
                .map(|lane| permits(limits.max_inbound_bytes(lane))),
            inbound_call_permits: permits(limits.calls_answered),
            outbound_transfers: [permits(limits.transfers), permits(limits.transfers), permits(1)],
            inbound_transfers: permits(limits.max_streams()),
            pending_calls: Pending::new(limits.calls_pending),
            exported_key: Mutex::default(),
            silence_detector: Mutex::default(),
            stop: watch::Sender::new(false),
        }
    }

    /// Returns the semaphore that limits the peer's unprocessed bytes on `lane`. Each lane has a separate limit, so that deferred log
    /// entries cannot block votes and heartbeats.
    pub(crate) fn inbound_budget(&self, lane: Lane) -> &Arc<Semaphore> {
        &self.inbound_budgets[usize::from(lane != Lane::Control)]
    }

    /// Returns the semaphore that limits the concurrent transfers of this `kind` that this node starts.
    pub(crate) fn transfer_permits(&self, kind: TransferSort) -> Arc<Semaphore> {
        Arc::clone(&self.outbound_transfers[kind as usize])
    }

    /// Returns the peer's registered addresses, followed by any unverified addresses from discovery.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let Addresses { registered, discovered, .. } = &*self.addresses.read();
        let extra_addresses = discovered.iter().filter(|address| !registered.contains(address));
        registered.iter().chain(extra_addresses).copied().collect()
    }

    /// Records unverified addresses from discovery, and redials any connection that is down. Redials happen at most once per
    /// `min_interval`, so that forged addresses cannot cause unlimited traffic.
    pub(crate) fn hint_addresses(
        &self,
        addresses: &[SocketAddr],
        min_interval: Duration,
        now: Instant,
    ) {
        {
            let mut state = self.addresses.write();
            state.discovered = addresses[..addresses.len().min(MAX_HINTED_ADDRESSES)].to_vec();
            if state
                .last_hint_dial
                .is_some_and(|last_dial| now.saturating_duration_since(last_dial) < min_interval)
            {
                return;
            }
            state.last_hint_dial = Some(now);
        }
        for lane in [&self.control, &self.append] {
            if lane.connection().is_none() {
                lane.address_discovered.notify_one();
            }
        }
    }

    /// Replaces the peer's addresses, and reconnects immediately if they have changed.
    pub(crate) fn set_addresses(&self, addresses: &[SocketAddr]) {
        {
            let registered = &mut self.addresses.write().registered;
            if *registered == addresses {
                return;
            }
            *registered = addresses.to_vec();
        }
        self.redial();
    }

    pub(crate) fn out_lane(&self, lane: Lane) -> Option<&OutLane> {
        match lane {
            Lane::Control => Some(&self.control),
            Lane::Append => Some(&self.append),
            Lane::Bulk => None,
        }
    }

    pub(crate) fn control(&self) -> &OutLane {
        &self.control
    }

    pub(crate) fn append(&self) -> &OutLane {
        &self.append
    }

    /// Waits until the outbound connection of kind `lane` is needed. Only the append connection, which carries Raft log entries, ever has
    /// to wait. The wait ends when that connection is marked as required. It also ends when the peer opens its own append connection,
    /// because the peer then expects a `Hello` and ping replies.
    pub(crate) async fn until_needed(&self, lane: Lane) {
        while lane == Lane::Append && !self.append.is_required() && !self.has_inbound(lane) {
            self.append.wake.notified().await;
        }
    }

    fn has_inbound(&self, lane: Lane) -> bool {
        self.inbound.lock().connections[lane as usize].is_some()
    }

    /// Negotiates the features and limits for `lane` from this node's `hello` and the peer's. Returns `None` until the peer's hello has
    /// arrived.
    pub(crate) fn negotiate(&self, lane: Lane, hello: &Hello) -> Option<Agreed> {
        self.inbound.lock().hellos[lane as usize].map(|peer_hello| hello.agree(&peer_hello))
    }

    /// Returns the outbound connection for object and snapshot transfers, if it is open.
    pub(crate) fn bulk_connection(&self) -> Option<Connection> {
        self.bulk_connection.lock().clone().filter(|bulk| bulk.close_reason().is_none())
    }

    pub(crate) fn set_bulk(&self, connection: &Connection) {
        *self.bulk_connection.lock() = Some(connection.clone());
    }

    /// Registers an inbound connection from the peer. Closes the previous connection on the same lane, and all connections from before the
    /// peer's last restart. Fails if the new connection itself predates that restart.
    pub(crate) fn register_inbound(
        &self,
        lane: Lane,
        hello: &Hello,
        connection: &Connection,
    ) -> Result<(), CloseCode> {
        let boot = hello.boot;
        let has_restarted = {
            let mut inbound = self.inbound.lock();
            if boot < inbound.boot {
                return Err(CloseCode::StaleBoot);
            }
            let has_restarted = inbound.boot != 0 && boot > inbound.boot;
            if boot > inbound.boot {
                inbound.boot = boot;
                inbound.connections.iter_mut().for_each(|old| close_superseded(old.take()));
                inbound.hellos = [None; 3];
            }
            let old_connection = inbound.connections[lane as usize].replace(connection.clone());
            if let Some(out_lane) = self.out_lane(lane).filter(|_| old_connection.is_some()) {
                // The peer abandoned its earlier connection without this node noticing. The outbound connection may be dead too, so ping
                // it.
                out_lane.ping_requested.notify_one();
            }
            close_superseded(old_connection);
            inbound.hellos[lane as usize] = Some(*hello);
            has_restarted
        };
        *self.exported_key.lock() = None;
        if lane == Lane::Append {
            self.append.wake.notify_one();
        }
        if has_restarted {
            // The peer has restarted, so reconnect now. Its old process cannot close this node's outbound connections, which would linger
            // until they time out.
            self.redial();
        } else if lane == Lane::Control {
            // The peer is evidently up, so reconnect now. A sending task may be in backoff, or stuck in an attempt that began before the
            // peer was listening.
            self.control.redial_if_down();
            self.append.redial_if_down();
        }
        Ok(())
    }

    /// Forgets a connection that has ended.
    pub(crate) fn unregister_inbound(&self, lane: Lane, connection: &Connection) {
        let mut inbound = self.inbound.lock();
        let slot = &mut inbound.connections[lane as usize];
        if slot.as_ref().is_some_and(|current| current.stable_id() == connection.stable_id()) {
            *slot = None;
            // Discard the old `Hello`, because the peer may restart with different settings. Its next connection sends a new one.
            inbound.hellos[lane as usize] = None;
        }
    }

    /// Closes the peer's inbound connection for `lane`, if any.
    pub(crate) fn close_inbound(&self, lane: Lane, code: CloseCode, reason: &str) {
        let connection = self.inbound.lock().connections[lane as usize].take();
        if let Some(connection) = connection {
            connection.close(code.to_var_int(), reason.as_bytes());
        }
    }

    fn redial(&self) {
        self.control.redial();
        self.append.redial();
        close_superseded(self.bulk_connection.lock().take());
    }

    /// The control connection that the peer dialled.
    pub(crate) fn inbound_control(&self) -> Option<Connection> {
        self.inbound.lock().connections[Lane::Control as usize].clone()
    }

    /// Returns a receiver whose value becomes `true` when the peer is removed or the network is closed.
    pub(crate) fn stopped(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Pings or disconnects the peer if it is unresponsive. `answers_heartbeats` is true if the peer replies directly to UDP heartbeats.
    pub(crate) fn check_silence(&self, answers_heartbeats: bool) {
        let Some(connection) = self.control.connection() else { return };
        let writes = self.control.counters.batches.load(Ordering::Relaxed);
        let datagrams = connection.stats().udp_rx.datagrams;
        let action = self.silence_detector.lock().check(SignsOfLife {
            answers_heartbeats,
            writes,
            datagrams,
        });
        match action {
            Some(SilenceAction::Ping) => self.control.ping_requested.notify_one(),
            Some(SilenceAction::Disconnect) => {
                tracing::info!(peer = self.id, "closing the connections of a silent member");
                // Use `Done` rather than a dedicated close code, because older releases treat an unknown code as a refusal.
                self.disconnect(
                    CloseCode::Done,
                    "the member closed the connection, because this node did not answer",
                );
            }
            None => {}
        }
    }

    /// Closes all connections with the peer, stops their tasks, and fails the pending RPCs.
    pub(crate) fn close(&self, code: CloseCode) {
        self.disconnect(code, &code.to_string());
        self.stop.send_replace(true);
        self.pending_calls.fail_all("the connection was closed");
    }

    fn disconnect(&self, code: CloseCode, reason: &str) {
        let close = |connection: Option<Connection>| {
            if let Some(connection) = connection {
                connection.close(code.to_var_int(), reason.as_bytes());
            }
        };
        close(self.control.connection());
        close(self.append.connection());
        close(self.bulk_connection.lock().take());
        let inbound = std::mem::take(&mut self.inbound.lock().connections);
        inbound.into_iter().for_each(close);
    }

    pub(crate) fn stats(&self) -> PeerStats {
        let (boot, inbound) = {
            let inbound = self.inbound.lock();
            (inbound.boot, inbound.connections.each_ref().map(Option::is_some))
        };
        let connection = self.control.connection();
        PeerStats {
            id: self.id,
            key: self.key,
            round_trip: connection.as_ref().and_then(endpoint::round_trip),
            boot,
            control: self.control.stats(),
            append: self.append.stats(),
            bulk: self.bulk_connection().is_some(),
            inbound,
        }
    }
}

fn close_superseded(connection: Option<Connection>) {
    if let Some(connection) = connection {
        let code = CloseCode::Superseded;
        connection.close(code.to_var_int(), code.to_string().as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::net::queue::OutgoingMessage;

    #[test]
    fn a_raft_message_is_a_reason_to_dial_and_an_echo_is_not() {
        let member =
            MemberAddress { id: 2, key: NodeKey([2; 32]), addresses: Vec::new(), storage: None };
        let peer = Peer::new(&member, &NetLimits::default());
        let mut context = Context::from_waker(Waker::noop());
        let mut needed = std::pin::pin!(peer.until_needed(Lane::Append));
        peer.append.enqueue(OutgoingMessage::Echo(bytes::Bytes::new()));
        assert!(needed.as_mut().poll(&mut context).is_pending());
        // Even a message that is dropped counts, because Raft repeats it.
        peer.append.mark_disconnected();
        peer.append.enqueue(OutgoingMessage::Raft(Box::default()));
        assert!(needed.as_mut().poll(&mut context).is_ready());
    }

    #[test]
    fn hints_add_to_known_addresses_and_their_redials_are_rate_limited() {
        let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let member = MemberAddress {
            id: 2,
            key: NodeKey([2; 32]),
            addresses: vec![address(1)],
            storage: None,
        };
        let peer = Peer::new(&member, &NetLimits::default());
        let woken = |peer: &Peer| {
            let mut waiting = std::pin::pin!(peer.control.address_discovered.notified());
            waiting.as_mut().enable()
        };
        let start = Instant::now();
        let pause = Duration::from_secs(1);
        peer.hint_addresses(&[address(2), address(1)], pause, start);
        assert_eq!(peer.addresses(), [address(1), address(2)]);
        assert!(woken(&peer));
        // The next hint is kept, but does not cause a dial.
        peer.hint_addresses(&(3..40).map(address).collect::<Vec<_>>(), pause, start + pause / 2);
        assert_eq!(peer.addresses().len(), 1 + MAX_HINTED_ADDRESSES);
        assert!(!woken(&peer));
        peer.hint_addresses(&[address(9)], pause, start + pause);
        assert!(woken(&peer));
        peer.set_addresses(&[address(9)]);
        assert_eq!(peer.addresses(), [address(9)]);
    }
}
