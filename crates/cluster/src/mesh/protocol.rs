//! The heartbeat protocol between members, without I/O. It takes datagrams and the current time, and produces datagrams and events.
use std::net::SocketAddr;
use std::time::Duration;

use straightway_packet::MacAddr;
use straightway_packet::overlay::{Control, Heartbeat, HeartbeatReply, Message, PacketType};

use super::peer::MeshPeer;
use super::seal::SealedDatagram;
use super::{
    Datagram, Event, MAX_HOPS, MAX_PEERS, MeshConfig, Out, PeerStatus, Reach, Reject, Rejected,
    mac_address,
};
use crate::error::ClusterError;
use crate::ids::{NodeKey, RaftId};
use crate::lease::BootTime;

/// Maximum number of messages that this node relays per tick.
const MAX_RELAYED_PER_TICK: u32 = 256;
/// A responsive peer gets a heartbeat every `members / MEMBERS_PER_TICK` ticks, which limits traffic in large clusters.
const MEMBERS_PER_TICK: usize = 3;
/// Maximum number of ticks between heartbeats to a peer. This bounds the time to detect a failure.
const MAX_TICKS_APART: usize = 8;

/// One node's state in the heartbeat protocol, which measures the reachability and round-trip time of each peer. Performs no I/O.
#[derive(Debug)]
pub struct Mesh {
    config: MeshConfig,
    mac: MacAddr,
    peers: Vec<MeshPeer>,
    reject_counts: Rejected,
    last_probe_id: u32,
    tick_count: usize,
    /// The index of the heartbeat period in which the last tick ran.
    period_number: u128,
    relayed_this_tick: u32,
    started_at: Option<BootTime>,
    last_tick: Option<BootTime>,
    /// When this node started or last resumed from a pause. Earlier silence does not count against its peers.
    awake_since: BootTime,
}

impl Mesh {
    /// Creates the heartbeat protocol's state, with no peers yet.
    pub fn new(config: MeshConfig) -> Self {
        Self {
            config,
            mac: mac_address(&config.key),
            peers: Vec::new(),
            reject_counts: Rejected::default(),
            last_probe_id: 0,
            tick_count: 0,
            period_number: 0,
            relayed_this_tick: 0,
            started_at: None,
            last_tick: None,
            awake_since: BootTime(0),
        }
    }

    /// Adds a peer or updates its address. If no address is given, the source address of the peer's first message is used.
    ///
    /// # Errors
    /// [`ClusterError::Busy`] beyond [`MAX_PEERS`]; [`ClusterError::Config`] for this node itself.
    pub fn peer(
        &mut self,
        id: RaftId,
        key: &NodeKey,
        addr: Option<SocketAddr>,
    ) -> Result<(), ClusterError> {
        let mac = mac_address(key);
        if id == self.config.me || mac == self.mac {
            return Err(ClusterError::Config {
                what: format!("member {id} is this node; it cannot be its own peer"),
            });
        }
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.addr = addr.or(peer.addr);
            return Ok(());
        }
        if self.peers.len() >= MAX_PEERS {
            return Err(ClusterError::Busy { what: "the list of peers in the mesh" });
        }
        self.peers.push(MeshPeer::new(id, mac, addr));
        Ok(())
    }

    /// Adds a shared secret that authenticates the heartbeats exchanged with peer `id`. Outgoing datagrams use the newest secret, and
    /// incoming datagrams may use any of the last four.
    pub fn secret(&mut self, id: RaftId, secret: [u8; 32]) {
        let local_id = self.config.me;
        if let Some(peer) = self.find(id) {
            peer.add_secret(secret, local_id);
        }
    }

    /// Removes peer `id` and the secrets that authenticate its heartbeats.
    pub fn forget(&mut self, id: RaftId) {
        self.peers.retain(|peer| peer.id != id);
    }

    /// Sends the heartbeats that are due and detects unresponsive peers. Call it once per heartbeat period.
    pub fn tick(&mut self, now: BootTime, out: &mut impl Out) {
        self.tick_in_period(self.period_number + 1, now, out);
    }

    /// Sends the heartbeats that are due, and detects unresponsive peers. `period_number` is the index of the current heartbeat period. If
    /// all members use the same numbering, they send their heartbeats at the same time.
    pub(super) fn tick_in_period(
        &mut self,
        period_number: u128,
        now: BootTime,
        out: &mut impl Out,
    ) {
        let two_periods = self.config.period.saturating_mul(2);
        let was_paused = self.last_tick.is_none_or(|last| now.since(last) > two_periods);
        if was_paused {
            self.awake_since = now;
        }
        self.last_tick = Some(now);
        let started_at = *self.started_at.get_or_insert(now);
        let duration_ms = now.since(started_at).as_millis();
        self.tick_count = self.tick_count.wrapping_add(1);
        self.relayed_this_tick = 0;
        let timeout = self.silence_timeout();
        let ticks_apart = ((self.peers.len() + 1) / MEMBERS_PER_TICK).clamp(1, MAX_TICKS_APART);
        let round = |period_number: u128| period_number / ticks_apart as u128;
        let probes_all_peers =
            ticks_apart == 1 || round(period_number) != round(self.period_number);
        self.period_number = period_number;
        for index in 0..self.peers.len() {
            self.peers[index].expire(now, timeout);
            self.update_reachability(index, now, out);
            if !probes_all_peers && self.peers[index].skip_heartbeat(now) {
                continue;
            }
            let heartbeat = Heartbeat { duration_ms, id: 0, hops: 0, source: self.mac };
            self.probe(index, index, heartbeat, now, out);
            let peer = &self.peers[index];
            // Also probe through a relay after two silent periods, so that an alternative path is known before the direct path times out.
            if peer.may_be_unreachable(now, self.awake_since, two_periods) {
                let destination = peer.mac;
                if let Some(relay) = self.pick_relay(|peer| peer.mac != destination) {
                    self.probe(index, relay, heartbeat, now, out);
                }
            }
        }
    }

    /// Authenticates and handles a received datagram.
    ///
    /// # Errors
    /// [`Reject`] with the reason why the datagram was rejected. The rejection is also counted.
    pub fn received(
        &mut self,
        bytes: &[u8],
        from: SocketAddr,
        now: BootTime,
        out: &mut impl Out,
    ) -> Result<(), Reject> {
        let result = self.authenticate(bytes, from).and_then(|(sender_index, message)| {
            self.handle_message(sender_index, message, now, out)
        });
        if let Err(reason) = result {
            self.reject_counts.count(reason);
        }
        result
    }

    /// Sorts `ids` from most to least preferred: this node, directly reachable members (lowest round-trip time first), members reached
    /// through a relay, unmeasured members, and members suspected to be down.
    pub fn nearest(&self, ids: &mut [RaftId]) {
        ids.sort_by_key(|id| {
            if *id == self.config.me {
                return (0, Duration::ZERO);
            }
            let Some(peer) = self.peers.iter().find(|peer| peer.id == *id) else {
                return (3, Duration::ZERO);
            };
            let rank = match peer.reach {
                Reach::Direct => 1,
                Reach::Relayed { .. } => 2,
                Reach::Unknown => 3,
                Reach::Suspect => 4,
            };
            (rank, peer.rtt().unwrap_or_default())
        });
    }

    /// Returns a peer's reachability and heartbeat statistics, or `None` if the peer is unknown.
    pub fn status(&self, id: RaftId) -> Option<PeerStatus> {
        self.peers.iter().find(|peer| peer.id == id).map(MeshPeer::status)
    }

    /// Returns the reachability and heartbeat statistics of every peer.
    pub fn statuses(&self) -> Vec<(RaftId, PeerStatus)> {
        self.peers.iter().map(|peer| (peer.id, peer.status())).collect()
    }

    /// Counters of refused datagrams.
    pub fn rejected(&self) -> Rejected {
        self.reject_counts
    }

    fn silence_timeout(&self) -> Duration {
        self.config.period.saturating_mul(self.config.missed)
    }

    fn find(&mut self, id: RaftId) -> Option<&mut MeshPeer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    /// Authenticates a datagram and checks that it is not a replay. Returns the sender's index in `peers` and the parsed message.
    fn authenticate<'a>(
        &mut self,
        bytes: &'a [u8],
        from: SocketAddr,
    ) -> Result<(usize, Message<'a>), Reject> {
        let datagram = SealedDatagram::split(bytes).ok_or(Reject::Length)?;
        if !datagram.is_current_version() {
            return Err(Reject::Version);
        }
        let sender = datagram.sender();
        if sender == self.config.me {
            return Err(Reject::Reflected);
        }
        let sender_index =
            self.peers.iter().position(|peer| peer.id == sender).ok_or(Reject::Unknown)?;
        let peer = &mut self.peers[sender_index];
        if peer.keys.is_empty() {
            return Err(Reject::Unkeyed);
        }
        let keys =
            peer.keys.iter_mut().rev().find(|keys| keys.verify(&datagram)).ok_or(Reject::Forged)?;
        if !keys.accept_counter(datagram.counter()) {
            return Err(Reject::Replayed);
        }
        peer.addr.get_or_insert(from);
        let message = Message::parse(datagram.message).map_err(|_| Reject::Malformed)?;
        if message.wire_size() != datagram.message.len() {
            return Err(Reject::Malformed);
        }
        if message.from != peer.mac {
            return Err(Reject::Misaddressed);
        }
        Ok((sender_index, message))
    }

    /// Handles a message from the peer at index `sender_index`: replies to a heartbeat, records a reply, or relays a message addressed to
    /// another node.
    fn handle_message(
        &mut self,
        sender_index: usize,
        message: Message<'_>,
        now: BootTime,
        out: &mut impl Out,
    ) -> Result<(), Reject> {
        let PacketType::Control(control) = message.packet else { return Err(Reject::Malformed) };
        let (heartbeat, author_mac) = match control {
            Control::Heartbeat(heartbeat) => (heartbeat, heartbeat.source),
            Control::HeartbeatReply(reply) => (reply.heartbeat, reply.sender),
        };
        // The message's author (`author_index`) must be a known peer. Unless the message was relayed, the author must also be the peer that
        // delivered it (`neighbour`).
        let neighbour = self.peers[sender_index].mac;
        let author_index = self
            .peers
            .iter()
            .position(|peer| peer.mac == author_mac)
            .ok_or(Reject::Misaddressed)?;
        if message.to != self.mac {
            return self.forward(neighbour, author_mac, message.to, control, out);
        }
        match control {
            Control::Heartbeat(_) => {
                if (heartbeat.hops == 0) != (author_index == sender_index) {
                    return Err(Reject::Misaddressed);
                }
                let reply = heartbeat.reply(self.mac);
                self.send(sender_index, author_mac, Control::HeartbeatReply(reply), out);
                Ok(())
            }
            Control::HeartbeatReply(_) => {
                if heartbeat.source != self.mac {
                    return Err(Reject::Misaddressed);
                }
                self.handle_reply(author_index, sender_index, heartbeat, now, out)
            }
        }
    }

    /// Records a heartbeat reply that `author_index` sent and `sender_index` delivered. Both are indexes into `peers`, and are equal for a
    /// direct reply.
    fn handle_reply(
        &mut self,
        author_index: usize,
        sender_index: usize,
        heartbeat: Heartbeat,
        now: BootTime,
        out: &mut impl Out,
    ) -> Result<(), Reject> {
        let via = self.peers[sender_index].id;
        let peer = &mut self.peers[author_index];
        let reply = peer.record_reply(heartbeat.id, now).ok_or(Reject::Unasked)?;
        if reply.is_relayed {
            peer.relayed_rtt.sample(reply.rtt);
            peer.last_relayed_reply = Some(now);
            peer.via = (via, heartbeat.hops);
        } else {
            peer.direct_rtt.sample(reply.rtt);
            peer.last_direct_reply = Some(now);
        }
        self.update_reachability(author_index, now, out);
        Ok(())
    }

    /// Relays a message that `author_mac` addressed to `destination` and that `neighbour` delivered to this node. The message goes straight
    /// to `destination` if that peer is directly reachable, and through another relay otherwise.
    fn forward(
        &mut self,
        neighbour: MacAddr,
        author_mac: MacAddr,
        destination: MacAddr,
        control: Control,
        out: &mut impl Out,
    ) -> Result<(), Reject> {
        let add_hop = |heartbeat: Heartbeat, max_hops: u32| {
            let next = heartbeat.forwarded().map_err(|_| Reject::TooFar)?;
            if next.hops > max_hops { Err(Reject::TooFar) } else { Ok(next) }
        };
        let control = match control {
            Control::Heartbeat(heartbeat) => Control::Heartbeat(add_hop(heartbeat, MAX_HOPS)?),
            Control::HeartbeatReply(HeartbeatReply { heartbeat, sender }) => {
                Control::HeartbeatReply(add_hop(heartbeat, 2 * MAX_HOPS)?.reply(sender))
            }
        };
        let target_index = self
            .peers
            .iter()
            .position(|peer| peer.mac == destination)
            .ok_or(Reject::Misaddressed)?;
        let is_direct = self.peers[target_index].reach == Reach::Direct;
        let is_eligible =
            |peer: &MeshPeer| ![neighbour, author_mac, destination].contains(&peer.mac);
        let next = if is_direct { Some(target_index) } else { self.pick_relay(is_eligible) }
            .ok_or(Reject::NoWay)?;
        if self.relayed_this_tick >= MAX_RELAYED_PER_TICK {
            return Err(Reject::NoWay);
        }
        self.relayed_this_tick += 1;
        self.send(next, destination, control, out);
        Ok(())
    }

    /// Picks a relay among the directly reachable peers that satisfy `is_eligible`, rotating with each tick. Returns the peer's index.
    fn pick_relay(&self, is_eligible: impl Fn(&MeshPeer) -> bool) -> Option<usize> {
        let is_candidate =
            |(_, peer): &(usize, &MeshPeer)| peer.reach == Reach::Direct && is_eligible(peer);
        let count = self.peers.iter().enumerate().filter(is_candidate).count();
        let position = self.tick_count.checked_rem(count)?;
        self.peers.iter().enumerate().filter(is_candidate).nth(position).map(|(index, _)| index)
    }

    /// Sends a heartbeat to the peer `target` through the peer `next_hop`. Both are indexes into `peers`, and are equal for a direct
    /// heartbeat.
    fn probe(
        &mut self,
        target: usize,
        next_hop: usize,
        heartbeat: Heartbeat,
        now: BootTime,
        out: &mut impl Out,
    ) {
        let destination = self.peers[target].mac;
        self.last_probe_id = self.last_probe_id.wrapping_add(1);
        let heartbeat = Heartbeat { id: self.last_probe_id, ..heartbeat };
        if self.send(next_hop, destination, Control::Heartbeat(heartbeat), out) {
            self.peers[target].record_probe(heartbeat.id, now, next_hop != target);
        }
    }

    /// Sends a message addressed to `destination` through the peer at index `next_hop`. Returns `false` if it cannot be sent, for example
    /// because that peer has no address or shared secret yet.
    fn send(
        &mut self,
        next_hop: usize,
        destination: MacAddr,
        control: Control,
        out: &mut impl Out,
    ) -> bool {
        let local_id = self.config.me;
        let mac = self.mac;
        let peer = &mut self.peers[next_hop];
        let (Some(addr), Some(keys)) = (peer.addr, peer.keys.last_mut()) else { return false };
        let mut datagram = Datagram::new();
        let message = Message::new(mac, destination, PacketType::Control(control));
        let written = datagram.fill_with(|buffer| message.write_to(buffer)).ok();
        if written.and_then(|_| keys.seal(&mut datagram, local_id)).is_none() {
            return false;
        }
        out.datagram(addr, datagram);
        true
    }

    /// Recomputes the reachability of the peer at `index`, and reports a change as an event.
    fn update_reachability(&mut self, index: usize, now: BootTime, out: &mut impl Out) {
        let reach = self.peers[index].reachability(now, self.awake_since, self.silence_timeout());
        let peer = &mut self.peers[index];
        let old_reach = std::mem::replace(&mut peer.reach, reach);
        let peer = peer.id;
        match (old_reach, reach) {
            (Reach::Suspect | Reach::Relayed { .. }, Reach::Direct) => {
                out.event(Event::Recovered { peer });
            }
            (Reach::Relayed { via: old_via, .. }, Reach::Relayed { via, .. }) if old_via == via => {
            }
            (_, Reach::Relayed { via, .. }) => out.event(Event::Relayed { peer, via }),
            (Reach::Direct | Reach::Unknown | Reach::Relayed { .. }, Reach::Suspect) => {
                out.event(Event::Suspected { peer });
            }
            _ => {}
        }
    }
}
