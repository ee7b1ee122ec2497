//! A subscriber's position in the event feed, and its reconnect backoff.
use std::collections::BTreeSet;
use std::time::Duration;

use straightway_codec::event::Subscribe;
use tokio::time::Instant;

/// Upper bound of the first reconnect delay. The bound doubles with each attempt.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Upper bound of any reconnect delay.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A connection that lasts this long counts as stable and resets the reconnect backoff.
const STABLE_CONNECTION_AGE: Duration = Duration::from_mins(1);

/// A subscriber's position in the node's event feed.
#[derive(Debug, Default)]
pub(super) struct FeedPosition {
    pub(super) epoch: Option<u64>,
    /// The offset of the next event.
    pub(super) next_offset: Option<u64>,
    /// Offsets beyond `next_offset` that were already received, because urgent events are delivered out of order.
    early_offsets: BTreeSet<u64>,
}

impl FeedPosition {
    /// Returns the start position that `subscription` requests.
    pub(super) fn from_subscription(subscription: &Subscribe) -> Self {
        Self {
            epoch: subscription.epoch,
            next_offset: subscription.from,
            early_offsets: BTreeSet::new(),
        }
    }

    /// Records that the event at `offset` was received, and returns `false` if it is a duplicate. An urgent event can arrive out of
    /// order, so it does not advance the position.
    pub(super) fn record_event(&mut self, offset: u64, is_urgent: bool) -> bool {
        let is_duplicate = self.next_offset.is_some_and(|next_offset| offset < next_offset)
            || self.early_offsets.contains(&offset);
        if !is_urgent {
            self.advance(offset.saturating_add(1));
        } else if !is_duplicate {
            self.early_offsets.insert(offset);
        }
        !is_duplicate
    }

    fn advance(&mut self, offset: u64) {
        let next_offset = self.next_offset.map_or(offset, |next_offset| next_offset.max(offset));
        self.next_offset = Some(next_offset);
        self.early_offsets = self.early_offsets.split_off(&next_offset);
    }

    /// Moves the position to `offset` after the node has reported missed events. The offset can decrease if the feed has restarted.
    pub(super) fn skip(&mut self, offset: u64, has_restarted: bool) {
        self.next_offset = Some(offset);
        self.early_offsets =
            if has_restarted { BTreeSet::new() } else { self.early_offsets.split_off(&offset) };
    }

    /// Updates the position after connecting. `epoch` identifies the current run of the node's feed, and `first_offset` is the offset to
    /// start at if there is no position yet.
    pub(super) fn on_connect(&mut self, epoch: u64, first_offset: u64) {
        if self.epoch.is_some_and(|known_epoch| known_epoch != epoch) {
            // The feed has restarted, so the old offsets are invalid, and the node will report a gap. Reset the offset to 0, so that if the
            // connection breaks before that report, the client resumes at the start of the new epoch.
            *self = Self { next_offset: Some(0), ..Self::default() };
        }
        self.epoch = Some(epoch);
        self.next_offset.get_or_insert(first_offset);
    }
}

/// The reconnect backoff. It stores the deadline, so that cancelling the wait and calling again neither restarts nor skips the delay.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// Number of connection attempts, which determines the delay. It is reset to 1 when a long-lived connection ends.
    attempts: u32,
    next_attempt_at: Option<Instant>,
}

impl Backoff {
    /// Returns the earliest time for the next connection attempt, or `None` before the first attempt.
    pub(super) fn next_attempt_at(&self) -> Option<Instant> {
        self.next_attempt_at
    }

    /// Counts a new connection attempt, and schedules the next one.
    pub(super) fn begin_attempt(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
        self.restart_delay();
    }

    /// Restarts the reconnect delay from now.
    pub(super) fn restart_delay(&mut self) {
        self.next_attempt_at = Some(Instant::now() + jittered_delay(self.attempts.max(1)));
    }

    /// Starts the reconnect delay after losing a connection that was open for `connection_age`. There is a delay even after a stable
    /// connection, because all subscribers of a restarted node would otherwise reconnect at once.
    pub(super) fn on_disconnect(&mut self, connection_age: Duration) {
        if connection_age > STABLE_CONNECTION_AGE {
            self.attempts = 1;
        }
        self.restart_delay();
    }
}

/// Returns a random reconnect delay whose upper bound grows exponentially with `attempt`. The jitter keeps the subscribers of a restarted
/// node from reconnecting simultaneously.
fn jittered_delay(attempt: u32) -> Duration {
    let max_delay =
        INITIAL_RETRY_DELAY.saturating_mul(1 << (attempt - 1).min(10)).min(MAX_RETRY_DELAY);
    let mut random = [0; 4];
    // Fall back to the longest delay if the system provides no random numbers.
    if getrandom::fill(&mut random).is_err() {
        return max_delay;
    }
    max_delay.mul_f64(f64::from(u32::from_le_bytes(random)) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_is_new_once_whatever_overtook_it() {
        let mut place = FeedPosition { next_offset: Some(10), ..FeedPosition::default() };
        assert!(
            place.record_event(10, false)
                && !place.record_event(10, false)
                && !place.record_event(3, false)
        );
        assert!(place.record_event(20, true), "ahead of others");
        assert!(
            place.record_event(11, false) && place.next_offset == Some(12),
            "which are still missing"
        );
        assert!(!place.record_event(20, true) && !place.record_event(20, false), "in its turn");
        assert_eq!((place.next_offset, place.early_offsets.len()), (Some(21), 0));
    }

    #[test]
    fn offsets_of_another_epoch_are_new_again() {
        let mut place = FeedPosition::default();
        place.on_connect(1, 10);
        assert_eq!(place.next_offset, Some(10), "nothing is missed before the first event");
        assert!(place.record_event(12, true));
        place.on_connect(2, 40);
        assert_eq!((place.epoch, place.next_offset), (Some(2), Some(0)), "until the gap has come");
        place.skip(12, true);
        assert!(place.record_event(12, false));
        // Without an epoch to compare, only the gap shows the restart.
        let mut place = FeedPosition { next_offset: Some(10), ..FeedPosition::default() };
        assert!(place.record_event(12, true));
        place.skip(1, true);
        assert!(place.record_event(12, false), "another event than the one that overtook");
        assert!(place.record_event(30, true));
        place.skip(20, false);
        assert!(!place.record_event(30, false), "the same");
    }

    #[test]
    fn pauses_grow_and_end_somewhere_and_are_never_left_out() {
        for attempt in 1..50 {
            assert!(jittered_delay(attempt) <= MAX_RETRY_DELAY);
        }
        assert!(jittered_delay(1) <= INITIAL_RETRY_DELAY);
        let mut backoff = Backoff::default();
        assert_eq!(backoff.next_attempt_at(), None, "the first attempt is made at once");
        for _ in 0..20 {
            backoff.begin_attempt();
        }
        backoff.on_disconnect(Duration::from_secs(1));
        assert_eq!(backoff.attempts, 20);
        backoff.on_disconnect(2 * STABLE_CONNECTION_AGE);
        assert_eq!(backoff.attempts, 1, "it begins again");
        assert!(backoff.next_attempt_at().is_some(), "with a pause");
    }
}
