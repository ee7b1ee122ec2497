//! A fixed-size latency histogram. It has 16 buckets per power of two, so the relative error is at most 1/16.

/// Number of histogram buckets between two consecutive powers of two.
const SUB_BUCKETS: u64 = 1 << SUB_BUCKET_BITS;
const SUB_BUCKET_BITS: u32 = 4;
const BUCKETS: usize = (64 - SUB_BUCKET_BITS as usize + 1) << SUB_BUCKET_BITS;

/// A histogram of request latencies.
///
/// ```
/// use straightway::bench::Latencies;
///
/// let mut latencies = Latencies::default();
/// for ns in 1..=10_000 {
///     latencies.note(ns);
/// }
/// assert_eq!((latencies.count(), latencies.max_ns()), (10_000, 10_000));
/// let median = latencies.percentile_ns(50.0);
/// assert!((5_000..=5_000 + 5_000 / 16).contains(&median));
/// ```
#[derive(Debug, Clone)]
pub struct Latencies {
    counts: Box<[u64]>,
    count: u64,
    max_ns: u64,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { counts: vec![0; BUCKETS].into_boxed_slice(), count: 0, max_ns: 0 }
    }
}

/// Returns the index of the histogram bucket for a latency of `ns` nanoseconds.
fn bucket(ns: u64) -> usize {
    if ns < SUB_BUCKETS {
        return usize::try_from(ns).unwrap_or(0);
    }
    let power = ns.ilog2();
    let sub_bucket = (ns >> (power - SUB_BUCKET_BITS)) & (SUB_BUCKETS - 1);
    let index = u64::from(power - SUB_BUCKET_BITS + 1) * SUB_BUCKETS + sub_bucket;
    usize::try_from(index).unwrap_or(BUCKETS - 1).min(BUCKETS - 1)
}

/// Returns the highest latency that falls into `bucket`, in nanoseconds.
fn bucket_max_ns(bucket: usize) -> u64 {
    let row = bucket as u64 / SUB_BUCKETS;
    let sub_bucket = bucket as u64 % SUB_BUCKETS;
    if row == 0 {
        return sub_bucket;
    }
    let shift = row - 1;
    let lower_bound = (SUB_BUCKETS + sub_bucket) << shift;
    lower_bound + ((1 << shift) - 1)
}

impl Latencies {
    /// Records one latency of `ns` nanoseconds.
    pub fn note(&mut self, ns: u64) {
        self.counts[bucket(ns)] += 1;
        self.count += 1;
        self.max_ns = self.max_ns.max(ns);
    }

    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Self) {
        for (count, other_count) in self.counts.iter_mut().zip(&other.counts) {
            *count += other_count;
        }
        self.count += other.count;
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    /// Number of latencies.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the highest recorded latency in nanoseconds. The value is exact, not a bucket bound.
    pub fn max_ns(&self) -> u64 {
        self.max_ns
    }

    /// Returns the nearest-rank percentile in nanoseconds, which overestimates by at most 1/16. Returns 0 if the histogram is empty.
    pub fn percentile_ns(&self, percent: f64) -> u64 {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rank within the count"
        )]
        let rank =
            ((percent / 100.0 * self.count as f64).ceil() as u64).clamp(1, self.count.max(1));
        let mut cumulative_count = 0;
        for (index, count) in self.counts.iter().enumerate() {
            cumulative_count += count;
            if cumulative_count >= rank {
                return bucket_max_ns(index).min(self.max_ns);
            }
        }
        self.max_ns
    }

    /// Returns `(lower bound in nanoseconds, count)` for each power-of-two range. Leading and trailing empty ranges are omitted.
    pub fn histogram(&self) -> Vec<(u64, u64)> {
        let mut powers = [0u64; 64];
        for (index, count) in self.counts.iter().enumerate() {
            powers[bucket_max_ns(index).max(1).ilog2() as usize] += count;
        }
        let is_nonzero = |count: &u64| *count > 0;
        let (Some(first), Some(last)) =
            (powers.iter().position(is_nonzero), powers.iter().rposition(is_nonzero))
        else {
            return Vec::new();
        };
        (first..=last).map(|power| (1 << power, powers[power])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn every_counter_ends_where_the_next_one_begins() {
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
        assert_eq!(bucket_max_ns(BUCKETS - 1), u64::MAX);
        for at in 0..BUCKETS - 1 {
            assert_eq!(bucket(bucket_max_ns(at)), at);
            assert_eq!(bucket(bucket_max_ns(at) + 1), at + 1);
        }
    }

    #[test]
    fn nothing_counted_is_nothing() {
        let none = Latencies::default();
        assert_eq!((none.count(), none.max_ns(), none.percentile_ns(99.0)), (0, 0, 0));
        assert!(none.histogram().is_empty());
    }

    #[test]
    fn ranges_go_from_one_power_of_two_to_the_next() {
        let mut latencies = Latencies::default();
        for ns in [0, 1, 5, 7, 20] {
            latencies.note(ns);
        }
        assert_eq!(latencies.histogram(), [(1, 2), (2, 0), (4, 2), (8, 0), (16, 1)]);
    }

    proptest! {
        #[test]
        fn percentiles_are_those_of_the_sorted_list_and_a_sixteenth(
            times in proptest::collection::vec(any::<u64>().prop_map(|ns| ns >> (ns % 64)), 1..200),
            percent in 0.0..=100.0f64,
            split: prop::sample::Index,
        ) {
            let (left, right) = times.split_at(split.index(times.len()));
            let count = |times: &[u64]| {
                let mut latencies = Latencies::default();
                for ns in times {
                    latencies.note(*ns);
                }
                latencies
            };
            let mut latencies = count(left);
            latencies.merge(&count(right));
            let mut sorted = times.clone();
            sorted.sort_unstable();
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rank")]
            let rank = ((percent / 100.0 * sorted.len() as f64).ceil() as usize).clamp(1, sorted.len());
            let exact = sorted[rank - 1];
            let got = latencies.percentile_ns(percent);
            prop_assert!(got >= exact && got - exact <= exact / 16, "{got} for {exact}");
            prop_assert_eq!(latencies.count(), times.len() as u64);
            prop_assert_eq!(Some(&latencies.max_ns()), sorted.last());
            prop_assert_eq!(latencies.histogram().iter().map(|(_, count)| count).sum::<u64>(), times.len() as u64);
        }
    }
}
