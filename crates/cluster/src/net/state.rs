//! The state that all tasks of the network share, and the messages that it passes to the node.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use iroh::Endpoint;
use parking_lot::{Mutex, RwLock};
use raft::prelude::Message;
use straightway_wire::raft::Lane;
use straightway_wire::{Hello, RequestIds, WireMetrics};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;

use super::close::CloseCode;
use super::config::LocalNode;
use super::endpoint::DialError;
use super::gate::RateLimiter;
use super::handlers::Handlers;
use super::lane::OutLane;
use super::limits::NetLimits;
use super::members::MemberTable;
use super::peer::Peer;
use super::queue::OutgoingMessage;
use super::refusals::RefusalCounters;
use crate::ids::RaftId;

/// A message or report from the network to the node.
#[derive(Debug)]
pub enum Inbound {
    /// A Raft message from an authenticated peer. Its addressing and type were checked, but not its content.
    Raft {
        /// The sender.
        peer: RaftId,
        /// The kind of connection on which the message arrived.
        lane: Lane,
        /// The message. Its log entries share the buffer of the received frame.
        message: Box<Message>,
        /// The size of the buffer that the message's entries keep alive. This is at least the frame's size.
        frame_bytes: usize,
        /// A permit that charges a received message to its sender's memory budget until it is dropped.
        held: Held,
    },
    /// Messages to a peer were lost because its send queue is full or the connection is down. Further losses are reported only after the
    /// queue has drained.
    Unreachable {
        /// The peer to which the lost messages were addressed.
        peer: RaftId,
    },
    /// The outbound control connection to a peer was established.
    Reachable {
        /// The peer that is now connected.
        peer: RaftId,
    },
    /// A peer refused the connection.
    Refused {
        /// The peer that refused the connection.
        peer: RaftId,
        /// The close code.
        code: CloseCode,
        /// The reason as text.
        reason: String,
    },
}

/// A permit that charges a received message to its sender's memory budget until it is dropped.
#[derive(Debug, Default)]
pub struct Held {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Held {
    pub(crate) fn new(permit: OwnedSemaphorePermit) -> Self {
        Self { _permit: Some(permit) }
    }
}

/// The connectivity events of one peer that are not yet delivered to the node. Only the latest event of each kind is kept.
#[derive(Debug, Default)]
struct PendingPeerEvents {
    refusal: Option<(CloseCode, String)>,
    unreachable: bool,
    reachable: bool,
}

/// The state of the network, shared by all its tasks.
#[derive(Debug)]
pub(crate) struct NetworkState {
    pub(crate) node: LocalNode,
    pub(crate) limits: NetLimits,
    pub(crate) endpoint: Endpoint,
    pub(crate) members: Arc<MemberTable>,
    pub(crate) refusals: Arc<RefusalCounters>,
    pub(crate) peers: RwLock<BTreeMap<RaftId, Arc<Peer>>>,
    pub(crate) inbound: mpsc::Sender<Inbound>,
    pub(crate) handlers: Handlers,
    pub(crate) request_ids: RequestIds,
    /// Framing statistics for Raft messages and RPCs, summed over all peers.
    pub(crate) wire_metrics: Arc<WireMetrics>,
    pub(crate) join_limiter: Mutex<RateLimiter>,
    peer_events: Mutex<BTreeMap<RaftId, PendingPeerEvents>>,
    events_queued: Notify,
    tasks: Mutex<Option<JoinSet<()>>>,
    /// The runtime on which tasks are spawned. The handle is stored because membership changes spawn tasks from a thread outside the
    /// runtime.
    pub(crate) runtime: Handle,
}

impl NetworkState {
    #[expect(clippy::too_many_arguments, reason = "made in one place, of what was made there")]
    /// Creates the state without any peers. Must be called within a Tokio runtime.
    pub(crate) fn new(
        node: LocalNode,
        limits: NetLimits,
        endpoint: Endpoint,
        members: Arc<MemberTable>,
        refusals: Arc<RefusalCounters>,
        inbound: mpsc::Sender<Inbound>,
        handlers: Handlers,
        request_ids: RequestIds,
    ) -> Self {
        let join_limiter = Mutex::new(RateLimiter::new(limits.joins, limits.joins_each));
        Self {
            node,
            limits,
            endpoint,
            members,
            refusals,
            peers: RwLock::default(),
            inbound,
            handlers,
            request_ids,
            wire_metrics: Arc::default(),
            join_limiter,
            peer_events: Mutex::default(),
            events_queued: Notify::new(),
            tasks: Mutex::new(Some(JoinSet::new())),
            runtime: Handle::current(),
        }
    }

    /// Spawns a task that ends with the network. After the network was closed, no task is run.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = self.tasks.lock().as_mut() {
            // Removes tasks that have ended, so that the set does not grow.
            while tasks.try_join_next().is_some() {}
            tasks.spawn_on(task, &self.runtime);
        }
    }

    /// Takes the set of running tasks for shutdown. Tasks that are spawned afterwards never run.
    pub(crate) fn take_tasks(&self) -> Option<JoinSet<()>> {
        self.tasks.lock().take()
    }

    pub(crate) fn peer(&self, id: RaftId) -> Option<Arc<Peer>> {
        self.peers.read().get(&id).cloned()
    }

    /// Builds the `Hello` frame that opens a connection and carries this node's identity and limits. `lane` is the kind of connection:
    /// control, append or bulk.
    pub(crate) fn hello(&self, lane: Lane) -> Hello {
        Hello {
            cluster: self.node.cluster.0,
            raft_id: self.node.raft_id,
            storage: self.node.storage.0,
            boot: self.node.boot,
            max_message: self.limits.max_message_bytes(lane),
            features: self.limits.features(),
            ..Hello::default()
        }
    }

    /// Queues a message for `peer`. Returns `false` if it was dropped. The first drop of an outage is reported as [`Inbound::Unreachable`].
    pub(crate) fn send(&self, peer: &Peer, lane: Lane, message: OutgoingMessage) -> bool {
        let Some(out_lane) = peer.out_lane(lane) else { return false };
        let queued = out_lane.enqueue(message);
        if !queued {
            self.wire_metrics.dropped();
        }
        if !queued && out_lane.mark_outage_reported() {
            self.queue_peer_event(peer.id, |events| events.unreachable = true);
        }
        queued
    }

    /// Logs a new outbound connection. For a control connection, also reports the peer as reachable.
    pub(crate) fn report_connected(&self, peer: &Peer, lane: Lane) {
        tracing::debug!(peer = peer.id, ?lane, "connected");
        if lane == Lane::Control {
            self.queue_peer_event(peer.id, |events| events.reachable = true);
        }
    }

    /// Reports a lost or failed outbound connection to the node, once per outage. For a control connection, also fails the pending RPCs.
    pub(crate) fn report_lost(
        &self,
        peer: &Peer,
        lane: Lane,
        out_lane: &OutLane,
        failure: &DialError,
    ) {
        if lane == Lane::Control {
            peer.pending_calls.fail_all("the connection was lost");
            // Cancel any undelivered "reachable" event, because it is now out of date.
            if let Some(events) = self.peer_events.lock().get_mut(&peer.id) {
                events.reachable = false;
            }
        }
        let refusal = failure.refusal().filter(|closed| out_lane.record_refusal(closed.code));
        let is_new_outage = out_lane.mark_outage_reported();
        if refusal.is_none() && !is_new_outage {
            return;
        }
        tracing::info!(peer = peer.id, ?lane, reason = failure.reason, "not connected");
        self.queue_peer_event(peer.id, |events| {
            events.unreachable |= is_new_outage;
            if let Some(closed) = refusal {
                events.refusal = Some((closed.code, closed.reason.clone()));
            }
        });
    }

    fn queue_peer_event(&self, peer: RaftId, update: impl FnOnce(&mut PendingPeerEvents)) {
        update(self.peer_events.lock().entry(peer).or_default());
        self.events_queued.notify_one();
    }

    /// Delivers peer connectivity events to the node as fast as it accepts them. Pending events are coalesced per peer, so memory is
    /// bounded.
    pub(crate) async fn deliver_peer_events(self: Arc<Self>) {
        loop {
            self.events_queued.notified().await;
            let events = std::mem::take(&mut *self.peer_events.lock());
            for (peer, events) in events {
                let refused =
                    events.refusal.map(|(code, reason)| Inbound::Refused { peer, code, reason });
                let unreachable = events.unreachable.then_some(Inbound::Unreachable { peer });
                let reachable = events.reachable.then_some(Inbound::Reachable { peer });
                for event in [refused, unreachable, reachable].into_iter().flatten() {
                    if self.inbound.send(event).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Adds one received message to the peer's counters for `lane`. `bytes` is the message's size, and `gathered_bytes` is the number of
    /// bytes copied to reassemble it.
    pub(crate) fn count_received(peer: &Peer, lane: Lane, bytes: usize, gathered_bytes: u64) {
        if let Some(out_lane) = peer.out_lane(lane) {
            super::lane::add(&out_lane.counters.received, 1);
            super::lane::add(&out_lane.counters.received_bytes, bytes);
            out_lane.counters.gathered_bytes.fetch_add(gathered_bytes, Ordering::Relaxed);
        }
    }
}
