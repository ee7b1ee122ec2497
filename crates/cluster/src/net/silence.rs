//! Notices a lost peer without frequent keep-alives.
//!
//! Two members have up to six connections, so keep-alives are rare and QUIC's idle timeout would notice a lost peer too late. Instead, a
//! member pings a peer whose UDP heartbeats stop, or that does not acknowledge a write on the control connection. Silence is measured in
//! missed checks instead of time, so a pause of this node does not count against its peers.
use std::time::Duration;

use crate::timer::rest_of_period;

/// The keep-alive interval between members. It is below the five seconds after which the QUIC library sends its own pings.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(4);
/// The idle timeout of connections between members. If a peer has a shorter timeout, that one applies, and the peer's keep-alives keep the
/// connection open.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval between peer liveness checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of liveness checks between pings to a peer that may be down.
const CHECKS_PER_PING: u32 = 2;
/// When a peer's UDP heartbeats time out, its count of missed liveness checks is raised to this value, because the peer has already been
/// silent for a while.
const MESH_TIMEOUT_CHECKS: u32 = 4;
/// Number of consecutive missed liveness checks after which a peer is disconnected.
const MAX_MISSED_CHECKS: u32 = 12;

/// Returns the delay before the next ping on a connection that went idle at `time`. All connections ping on a common schedule, so that the
/// process wakes up less often. The two peers take turns, because one ping and its reply keep both directions alive. `goes_first` selects
/// which of the two turns is this node's. If the pings leave too long a gap, QUIC sends its own keep-alive.
pub(super) fn next_ping_delay(time: Duration, keep_alive: Duration, goes_first: bool) -> Duration {
    let min_delay = keep_alive / 4;
    // Offset the pings from the UDP heartbeats. In a large cluster, sending both at once would lengthen the heartbeats' round trips.
    let offset = keep_alive / 16;
    let turn_offset = if goes_first { offset } else { offset.saturating_add(keep_alive) };
    let shifted_time = time.saturating_add(min_delay).saturating_add(turn_offset);
    min_delay.saturating_add(rest_of_period(shifted_time, keep_alive.saturating_mul(2)))
}

/// The signs of life of a peer at one check.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SignsOfLife {
    /// Whether the peer replies to UDP heartbeats without a relay.
    pub(super) answers_heartbeats: bool,
    /// Total number of writes on the control connection to the peer.
    pub(super) writes: u64,
    /// Total number of datagrams received on the control connection to the peer.
    pub(super) datagrams: u64,
}

/// What to do about a peer that has missed liveness checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SilenceAction {
    Ping,
    Disconnect,
}

/// Counts the consecutive liveness checks that a peer has missed, to decide when to ping or disconnect it.
#[derive(Debug, Default)]
pub(super) struct SilenceDetector {
    last_signs: SignsOfLife,
    missed_checks: u32,
}

impl SilenceDetector {
    pub(super) fn check(&mut self, signs: SignsOfLife) -> Option<SilenceAction> {
        let last_signs = std::mem::replace(&mut self.last_signs, signs);
        let may_be_down = self.missed_checks > 0
            || !signs.answers_heartbeats
            || signs.writes != last_signs.writes;
        if signs.datagrams != last_signs.datagrams || !may_be_down {
            self.missed_checks = 0;
            return None;
        }
        self.missed_checks += 1;
        if last_signs.answers_heartbeats && !signs.answers_heartbeats {
            self.missed_checks = self.missed_checks.max(MESH_TIMEOUT_CHECKS);
        }
        if self.missed_checks >= MAX_MISSED_CHECKS {
            *self = Self::default();
            return Some(SilenceAction::Disconnect);
        }
        self.missed_checks.is_multiple_of(CHECKS_PER_PING).then_some(SilenceAction::Ping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lanes_ping_at_the_same_moments_and_the_two_sides_take_turns() {
        for (goes_first, expected) in [(true, [7750, 15_750]), (false, [3750, 11_750])] {
            let times = (0..8000).map(Duration::from_millis);
            let mut pings: Vec<_> =
                times.map(|time| time + next_ping_delay(time, KEEP_ALIVE, goes_first)).collect();
            pings.dedup();
            assert_eq!(pings, expected.map(Duration::from_millis));
        }
    }

    #[test]
    fn only_a_doubtful_peer_is_pinged_and_only_a_silent_one_is_disconnected() {
        for (case, answers, writes, acknowledges, expected) in [
            ("idle", true, 0, true, (0, None)),
            ("a lost packet", true, 1, true, (1, None)),
            ("the mesh is blocked", false, 0, true, (10, None)),
            ("QUIC is blocked", true, 1, false, (5, Some(12))),
            ("killed", false, 0, false, (4, Some(9))),
        ] {
            let mut silence = SilenceDetector::default();
            silence.check(SignsOfLife { answers_heartbeats: true, writes: 0, datagrams: 1 });
            let mut pings = 0;
            let disconnected = (1..=30).find(|_| {
                let datagrams = if acknowledges { 1 + pings } else { 1 };
                let action = silence.check(SignsOfLife {
                    answers_heartbeats: answers,
                    writes: writes + pings,
                    datagrams,
                });
                pings += u64::from(action == Some(SilenceAction::Ping));
                action == Some(SilenceAction::Disconnect)
            });
            assert_eq!((pings, disconnected), expected, "{case}");
        }
    }
}
