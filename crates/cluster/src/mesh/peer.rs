//! The state of one peer: its keys, unanswered heartbeats and measured round trips.
use std::net::SocketAddr;
use std::time::Duration;

use straightway_packet::MacAddr;

use super::seal::SealKeys;
use crate::ids::RaftId;
use crate::lease::BootTime;

/// Maximum number of shared secrets that are accepted per peer. Older secrets must stay valid, because each new connection yields a new
/// secret and the two sides do not switch to it at the same moment.
const MAX_SECRETS: usize = 4;
/// Maximum number of heartbeats that may be unanswered at a time.
const MAX_PENDING_PROBES: usize = 32;

/// How a peer is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reach {
    /// The peer's reachability has not been measured yet.
    #[default]
    Unknown,
    /// The peer answers heartbeats without a relay.
    Direct,
    /// The peer answers heartbeats that another member forwards.
    Relayed {
        /// The member that relays the heartbeats.
        via: RaftId,
        /// Number of times that the heartbeat and its reply were relayed, in total.
        hops: u32,
    },
    /// The peer is suspected to be down, because it has answered no heartbeat within the timeout.
    Suspect,
}

/// A peer's reachability and heartbeat statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerStatus {
    /// How the peer is reached.
    pub reach: Reach,
    /// Smoothed round-trip time on the path by which the peer is reached.
    pub rtt: Option<Duration>,
    /// The shortest round-trip time of a heartbeat that was not relayed.
    pub min_rtt: Option<Duration>,
    /// Share of unanswered heartbeats among the last 64 direct ones, in thousandths.
    pub loss_permille: u16,
    /// Heartbeats sent to the peer directly.
    pub sent: u64,
    /// Direct heartbeats that the peer answered.
    pub answered: u64,
}

/// A heartbeat that has not been answered.
#[derive(Debug, Clone, Copy, Default)]
struct Probe {
    id: u32,
    sent_at: BootTime,
    is_relayed: bool,
    is_pending: bool,
    /// Whether the heartbeat was counted as lost.
    is_late: bool,
}

/// The measurement from an answered heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProbeReply {
    pub(super) is_relayed: bool,
    pub(super) rtt: Duration,
}

#[derive(Debug)]
pub(super) struct MeshPeer {
    pub(super) id: RaftId,
    pub(super) mac: MacAddr,
    pub(super) addr: Option<SocketAddr>,
    /// The authentication keys shared with the peer, oldest first. Outgoing messages use the newest keys.
    pub(super) keys: Vec<SealKeys>,
    probes: [Probe; MAX_PENDING_PROBES],
    next_probe: usize,
    /// The results of recent direct heartbeats, as `(bitmap, count)`. Bit 0 is the newest heartbeat, and a set bit means that it was
    /// answered.
    outcomes: (u64, u32),
    pub(super) direct_rtt: Rtt,
    pub(super) relayed_rtt: Rtt,
    /// The `(relaying member, hop count)` of the last relayed reply.
    pub(super) via: (RaftId, u32),
    /// When this node began to send heartbeats to the peer.
    pub(super) first_probe_at: Option<BootTime>,
    /// When the peer last answered a heartbeat directly. Also updated when this node saves traffic by skipping a heartbeat to a responsive
    /// peer.
    pub(super) last_direct_reply: Option<BootTime>,
    /// Whether this node has sent a heartbeat and is still waiting for a direct reply.
    is_awaiting_reply: bool,
    pub(super) last_relayed_reply: Option<BootTime>,
    pub(super) reach: Reach,
    probes_sent: u64,
    probes_answered: u64,
}

impl MeshPeer {
    pub(super) fn new(id: RaftId, mac: MacAddr, addr: Option<SocketAddr>) -> Self {
        Self {
            id,
            mac,
            addr,
            keys: Vec::with_capacity(MAX_SECRETS),
            probes: [Probe::default(); MAX_PENDING_PROBES],
            next_probe: 0,
            outcomes: (0, 0),
            direct_rtt: Rtt::default(),
            relayed_rtt: Rtt::default(),
            via: (0, 0),
            first_probe_at: None,
            last_direct_reply: None,
            is_awaiting_reply: false,
            last_relayed_reply: None,
            reach: Reach::Unknown,
            probes_sent: 0,
            probes_answered: 0,
        }
    }

    /// Makes `secret` the newest secret for authenticating this peer's datagrams. A secret that is already known keeps its replay counters.
    pub(super) fn add_secret(&mut self, secret: [u8; 32], local_id: RaftId) {
        if let Some(index) = self.keys.iter().position(|keys| keys.has_secret(&secret)) {
            self.keys[index..].rotate_left(1);
            return;
        }
        if self.keys.len() >= MAX_SECRETS {
            self.keys.remove(0);
        }
        self.keys.push(SealKeys::new(secret, local_id, self.id));
    }

    /// Records that heartbeat `id` awaits a reply, with `sent_at` as its send time.
    pub(super) fn record_probe(&mut self, id: u32, sent_at: BootTime, is_relayed: bool) {
        self.count_lost(self.next_probe);
        self.probes[self.next_probe] =
            Probe { id, sent_at, is_relayed, is_pending: true, is_late: false };
        self.next_probe = (self.next_probe + 1) % MAX_PENDING_PROBES;
        self.probes_sent += u64::from(!is_relayed);
        self.first_probe_at.get_or_insert(sent_at);
        self.is_awaiting_reply = true;
    }

    /// Skips one heartbeat to save traffic, and treats the peer as having replied. Returns `false` and does nothing if a reply is
    /// outstanding or the peer is not directly reachable.
    pub(super) fn skip_heartbeat(&mut self, now: BootTime) -> bool {
        if self.is_awaiting_reply || self.reach != Reach::Direct {
            return false;
        }
        self.last_direct_reply = Some(now);
        true
    }

    /// Records the reply to heartbeat `id` and returns its measurement. Returns `None` if that heartbeat was already answered, is too old,
    /// or was never sent.
    pub(super) fn record_reply(&mut self, id: u32, now: BootTime) -> Option<ProbeReply> {
        let probe = self.probes.iter_mut().find(|probe| probe.is_pending && probe.id == id)?;
        probe.is_pending = false;
        let has_rtt =
            if probe.is_relayed { &self.relayed_rtt } else { &self.direct_rtt }.smoothed.is_some();
        let is_late = probe.is_late;
        // Ignore a late reply, because it reflects a pause of the peer or of this node rather than the path's latency. Accept it if no
        // round-trip time is known yet, because every reply from a distant peer may look late until then.
        if is_late && has_rtt {
            return None;
        }
        let reply = ProbeReply { is_relayed: probe.is_relayed, rtt: now.since(probe.sent_at) };
        if !reply.is_relayed {
            self.probes_answered += 1;
            self.is_awaiting_reply = false;
            if !is_late {
                self.record_outcome(true);
            }
        }
        Some(reply)
    }

    /// Counts as lost each direct heartbeat that has had no reply for `timeout` plus the expected round-trip time.
    pub(super) fn expire(&mut self, now: BootTime, timeout: Duration) {
        for index in 0..MAX_PENDING_PROBES {
            let Probe { sent_at, is_relayed, is_pending: true, .. } = self.probes[index] else {
                continue;
            };
            let reply_timeout =
                if is_relayed { &self.relayed_rtt } else { &self.direct_rtt }.reply_timeout();
            if now.since(sent_at) >= timeout.saturating_add(reply_timeout) {
                self.count_lost(index);
            }
        }
    }

    fn count_lost(&mut self, index: usize) {
        let probe = &mut self.probes[index];
        let is_lost = probe.is_pending && !probe.is_late && !probe.is_relayed;
        probe.is_late = true;
        if is_lost {
            self.record_outcome(false);
        }
    }

    fn record_outcome(&mut self, was_answered: bool) {
        let (bits, count) = self.outcomes;
        self.outcomes = ((bits << 1) | u64::from(was_answered), (count + 1).min(u64::BITS));
    }

    /// Returns whether the direct path to the peer may be down. This is the case if the peer is already relayed or suspected, or has been
    /// silent for the timeout `timeout` plus the expected round-trip time. Silence counts only from `awake_since`, when this node started
    /// or last resumed from a pause.
    pub(super) fn may_be_unreachable(
        &self,
        now: BootTime,
        awake_since: BootTime,
        timeout: Duration,
    ) -> bool {
        let last_heard_at = self.last_direct_reply.or(self.first_probe_at);
        let silence = last_heard_at.map(|last_heard_at| now.since(last_heard_at.max(awake_since)));
        let is_direct_path_down = matches!(self.reach, Reach::Relayed { .. } | Reach::Suspect);
        is_direct_path_down
            || silence.is_some_and(|silence| {
                silence >= timeout.saturating_add(self.direct_rtt.reply_timeout())
            })
    }

    /// Determines whether the peer is reachable directly, through a relay, or not at all. A path is down once it has been silent for
    /// `timeout` plus the expected round-trip time. `awake_since` is when this node started or last resumed from a pause. For the path
    /// currently in use, silence before that time is ignored.
    pub(super) fn reachability(
        &self,
        now: BootTime,
        awake_since: BootTime,
        timeout: Duration,
    ) -> Reach {
        let is_recent =
            |last_reply: Option<BootTime>, is_current_path: bool, reply_timeout: Duration| {
                let earliest = if is_current_path { awake_since } else { BootTime(0) };
                last_reply.is_some_and(|last_reply| {
                    now.since(last_reply.max(earliest)) < timeout.saturating_add(reply_timeout)
                })
            };
        let was_direct = self.reach == Reach::Direct;
        let was_relayed = matches!(self.reach, Reach::Relayed { .. });
        if is_recent(self.last_direct_reply, was_direct, self.direct_rtt.reply_timeout()) {
            return Reach::Direct;
        }
        if is_recent(self.last_relayed_reply, was_relayed, self.relayed_rtt.reply_timeout()) {
            return Reach::Relayed { via: self.via.0, hops: self.via.1 };
        }
        // A new peer stays `Unknown` until this node has been sending it heartbeats for a full timeout.
        let is_in_grace_period =
            self.first_probe_at.is_none() || is_recent(self.first_probe_at, true, Duration::ZERO);
        if self.reach == Reach::Unknown && is_in_grace_period {
            Reach::Unknown
        } else {
            Reach::Suspect
        }
    }

    pub(super) fn rtt(&self) -> Option<Duration> {
        let is_relayed = matches!(self.reach, Reach::Relayed { .. });
        if is_relayed { self.relayed_rtt.smoothed } else { self.direct_rtt.smoothed }
    }

    pub(super) fn status(&self) -> PeerStatus {
        let (bits, count) = self.outcomes;
        let lost_count = count - bits.count_ones().min(count);
        PeerStatus {
            reach: self.reach,
            rtt: self.rtt(),
            min_rtt: self.direct_rtt.min,
            loss_permille: u16::try_from(lost_count * 1000 / count.max(1)).unwrap_or(1000),
            sent: self.probes_sent,
            answered: self.probes_answered,
        }
    }
}

/// An estimate of the round-trip time, smoothed as in TCP (RFC 6298).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rtt {
    pub(super) smoothed: Option<Duration>,
    variation: Duration,
    pub(super) min: Option<Duration>,
}

impl Rtt {
    pub(super) fn sample(&mut self, rtt: Duration) {
        self.min = Some(self.min.map_or(rtt, |min| min.min(rtt)));
        let Some(smoothed) = self.smoothed else {
            self.smoothed = Some(rtt);
            self.variation = rtt / 2;
            return;
        };
        let deviation = smoothed.abs_diff(rtt);
        self.variation = self.variation.saturating_mul(3).saturating_add(deviation) / 4;
        self.smoothed = Some(smoothed.saturating_mul(7).saturating_add(rtt) / 8);
    }

    /// The reply timeout: `smoothed RTT + 4 * RTT variation`.
    pub(super) fn reply_timeout(&self) -> Duration {
        self.smoothed.unwrap_or_default().saturating_add(self.variation.saturating_mul(4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn round_trips_are_smoothed_as_rfc_6298_says() {
        let mut rtt = Rtt::default();
        rtt.sample(ms(100));
        assert_eq!((rtt.smoothed, rtt.reply_timeout()), (Some(ms(100)), ms(300)));
        rtt.sample(ms(180));
        // 3/4 of 50 and 1/4 of 80; 7/8 of 100 and 1/8 of 180.
        assert_eq!(
            (rtt.smoothed, rtt.variation, rtt.min),
            (Some(ms(110)), Duration::from_micros(57_500), Some(ms(100)))
        );
    }

    proptest! {
        #[test]
        fn the_smoothed_round_trip_stays_within_the_samples(samples in prop::collection::vec(0..u64::MAX / 16, 1..50)) {
            let mut rtt = Rtt::default();
            for sample in &samples {
                rtt.sample(Duration::from_nanos(*sample));
            }
            let smoothed = u64::try_from(rtt.smoothed.unwrap().as_nanos()).unwrap();
            // Each step rounds down by less than a nanosecond.
            let least = samples.iter().min().unwrap().saturating_sub(samples.len() as u64);
            prop_assert!((least..=*samples.iter().max().unwrap()).contains(&smoothed));
        }

        #[test]
        fn loss_is_the_share_of_unanswered_heartbeats(answers in prop::collection::vec(any::<bool>(), 1..200)) {
            let mut peer = MeshPeer::new(2, MacAddr([2; 6]), None);
            for (id, answered) in (0..).zip(&answers) {
                peer.record_probe(id, BootTime(u64::from(id)), false);
                if *answered {
                    assert!(peer.record_reply(id, BootTime(u64::from(id) + 1)).is_some());
                    assert!(peer.record_reply(id, BootTime(u64::from(id) + 1)).is_none(), "once only");
                }
            }
            peer.expire(BootTime(u64::MAX), Duration::ZERO);
            let last: Vec<_> = answers.iter().rev().take(64).collect();
            // Losses are recorded later than answers. That changes their order, but not the loss rate of up to 64 heartbeats.
            if answers.len() <= 64 {
                let lost = last.iter().filter(|answered| !***answered).count();
                prop_assert_eq!(usize::from(peer.status().loss_permille), lost * 1000 / last.len());
            }
            prop_assert_eq!(peer.status().sent, answers.len() as u64);
        }
    }
}
