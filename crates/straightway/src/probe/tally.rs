//! Tallies the results of a series of probes. The caller supplies all timestamps, so this module needs no clock or socket.

/// A series of probes with consecutive numbers, and the answers to them.
///
/// ```
/// use straightway::probe::Tally;
///
/// let mut tally = Tally::starting_at(7);
/// for n in 0..4 {
///     tally.sent(n * 1000);
/// }
/// for (id, at) in [(7, 500), (9, 2600), (8, 2700)] {
///     assert!(tally.answered(id, at));
/// }
/// assert!(!tally.answered(9, 2800), "a second answer is none");
/// assert_eq!((tally.sent_count(), tally.received(), tally.lost(), tally.reordered()), (4, 3, 1, 1));
/// assert_eq!(tally.round_trips().percentile_ns(50.0), 600);
/// ```
#[derive(Debug, Clone, Default)]
pub struct Tally {
    first_id: u32,
    /// When each probe was sent, in nanoseconds; `None` once it is answered.
    pending_sent_ns: Vec<Option<u64>>,
    highest_answered: Option<u32>,
    reordered: u64,
    round_trips_ns: Vec<u64>,
}

impl Tally {
    /// Creates an empty tally for probes whose sequence numbers start at `first_id`.
    pub fn starting_at(first_id: u32) -> Self {
        Self { first_id, ..Self::default() }
    }

    /// Records that the next probe was sent.
    pub fn sent(&mut self, at_ns: u64) {
        self.pending_sent_ns.push(Some(at_ns));
    }

    /// Records an answer. Returns `false` if it belongs to no pending probe.
    pub fn answered(&mut self, id: u32, at_ns: u64) -> bool {
        let index = id.wrapping_sub(self.first_id);
        let slot =
            usize::try_from(index).ok().and_then(|index| self.pending_sent_ns.get_mut(index));
        let Some(sent_ns) = slot.and_then(Option::take) else { return false };
        self.round_trips_ns.push(at_ns.saturating_sub(sent_ns));
        if self.highest_answered.is_some_and(|highest| highest > index) {
            self.reordered += 1;
        } else {
            self.highest_answered = Some(index);
        }
        true
    }

    /// Probes sent.
    pub fn sent_count(&self) -> u64 {
        self.pending_sent_ns.len() as u64
    }

    /// Probes answered.
    pub fn received(&self) -> u64 {
        self.round_trips_ns.len() as u64
    }

    /// Probes not answered.
    pub fn lost(&self) -> u64 {
        self.sent_count() - self.received()
    }

    /// Answers that came after the answer to a later probe.
    pub fn reordered(&self) -> u64 {
        self.reordered
    }

    /// Returns the round-trip times of the answered probes.
    pub fn round_trips(&self) -> RoundTrips {
        RoundTrips::new(self.round_trips_ns.clone())
    }
}

/// Round-trip times in nanoseconds, in ascending order.
#[derive(Debug, Clone, Default)]
pub struct RoundTrips(Vec<u64>);

impl RoundTrips {
    /// Creates the collection from round-trip times in nanoseconds, given in any order.
    pub fn new(mut times_ns: Vec<u64>) -> Self {
        times_ns.sort_unstable();
        Self(times_ns)
    }

    /// All round-trip times in nanoseconds, sorted.
    pub fn sorted_ns(&self) -> &[u64] {
        &self.0
    }

    /// Returns the given percentile of the round-trip times in nanoseconds (nearest-rank method), or 0 if there are no samples.
    pub fn percentile_ns(&self, percent: f64) -> u64 {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rank within the list"
        )]
        let rank = (percent / 100.0 * self.0.len() as f64).ceil() as usize;
        self.0.get(rank.clamp(1, self.0.len().max(1)) - 1).copied().unwrap_or(0)
    }

    /// Returns a histogram of the round-trip times with power-of-two buckets. Each bucket has its lower bound in nanoseconds and its count.
    /// Leading and trailing empty buckets are omitted.
    pub fn histogram(&self) -> Vec<(u64, u64)> {
        let mut counts = [0u64; 64];
        for time in &self.0 {
            counts[time.max(&1).ilog2() as usize] += 1;
        }
        let is_nonzero = |count: &u64| *count > 0;
        let (Some(first), Some(last)) =
            (counts.iter().position(is_nonzero), counts.iter().rposition(is_nonzero))
        else {
            return Vec::new();
        };
        (first..=last).map(|power| (1 << power, counts[power])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn percentiles_are_of_the_nearest_rank() {
        let times = RoundTrips::new((1..=100).rev().collect());
        for (percent, expected) in
            [(0.0, 1), (1.0, 1), (50.0, 50), (99.0, 99), (99.5, 100), (100.0, 100)]
        {
            assert_eq!(times.percentile_ns(percent), expected, "{percent}");
        }
        assert_eq!(RoundTrips::default().percentile_ns(50.0), 0);
        assert!(RoundTrips::default().histogram().is_empty());
        assert_eq!(
            RoundTrips::new(vec![0, 1, 5, 7, 20]).histogram(),
            [(1, 2), (2, 0), (4, 2), (8, 0), (16, 1)]
        );
    }

    proptest! {
        #[test]
        fn counts_always_add_up(first: u32, sent in 0..50u64, answers in proptest::collection::vec((0..60u32, 0..1000u64), 0..100)) {
            let mut tally = Tally::starting_at(first);
            (0..sent).for_each(|n| tally.sent(n));
            let good = answers.into_iter().filter(|(id, at)| tally.answered(first.wrapping_add(*id), *at)).count() as u64;
            prop_assert_eq!((tally.sent_count(), tally.received(), tally.received() + tally.lost()), (sent, good, sent));
            prop_assert!(tally.reordered() < good.max(1));
            prop_assert_eq!(tally.round_trips().histogram().iter().map(|(_, count)| count).sum::<u64>(), good);
        }
    }
}
