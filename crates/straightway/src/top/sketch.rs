//! A table of bounded size that finds the heavy hitters of a sliding window: by requests, by bytes and by misses.
//!
//! The table uses the weighted Misra-Gries algorithm, with one score per entry and metric. When it is full, all scores are lowered until at
//! most [`RETAINED_PER_METRIC`] remain positive for each metric, and entries with only zero scores are dropped. An item is therefore
//! undercounted by at most `total / RETAINED_PER_METRIC`. It is never overcounted, because reported counts start when it enters the table.
use std::collections::BTreeMap;
use std::ops::AddAssign;

/// Number of time buckets in the sliding window. The newest bucket is still filling.
pub(super) const WINDOW_BUCKETS: usize = 12;
/// When the full table is pruned, up to this many top entries are retained for each metric (requests, bytes and misses).
pub(crate) const RETAINED_PER_METRIC: usize = 100;
/// Maximum number of entries in the table. Well above the `3 * RETAINED_PER_METRIC` entries that can survive pruning, so that pruning is
/// rare.
const CAPACITY: usize = 450;

/// The requests, sent bytes and misses of one URL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UrlCounts {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
    pub(crate) misses: u64,
}

/// A bounded table of the most requested items in a sliding window (a Misra-Gries sketch), keyed by hash.
#[derive(Debug)]
pub(super) struct Sketch<T> {
    entries: BTreeMap<u64, Box<Entry<T>>>,
    /// The index of the current time bucket in each entry's `buckets` ring buffer.
    current_bucket: usize,
}

#[derive(Debug)]
struct Entry<T> {
    item: T,
    buckets: [UrlCounts; WINDOW_BUCKETS],
    score: UrlCounts,
}

impl UrlCounts {
    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: operation(self.requests, other.requests),
            bytes: operation(self.bytes, other.bytes),
            misses: operation(self.misses, other.misses),
        }
    }
}

impl AddAssign for UrlCounts {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.bytes += other.bytes;
        self.misses += other.misses;
    }
}

impl<T> Default for Sketch<T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), current_bucket: 0 }
    }
}

impl<T> Sketch<T> {
    /// Adds `counts` to the entry for `hash`. Calls `make_item` only if the entry has to be created.
    pub(super) fn add(&mut self, hash: u64, counts: UrlCounts, make_item: impl FnOnce() -> T) {
        if let Some(entry) = self.entries.get_mut(&hash) {
            entry.buckets[self.current_bucket] += counts;
            entry.score += counts;
            return;
        }
        if self.entries.len() >= CAPACITY {
            self.prune();
        }
        let mut buckets = [UrlCounts::default(); WINDOW_BUCKETS];
        buckets[self.current_bucket] = counts;
        self.entries.insert(hash, Box::new(Entry { item: make_item(), buckets, score: counts }));
    }

    /// The item with this hash.
    pub(super) fn item(&self, hash: u64) -> Option<&T> {
        self.entries.get(&hash).map(|entry| &entry.item)
    }

    /// Advances the sliding window by one time bucket, discarding the oldest bucket.
    pub(super) fn advance(&mut self) {
        self.current_bucket = (self.current_bucket + 1) % WINDOW_BUCKETS;
        self.entries.retain(|_, entry| {
            entry.buckets[self.current_bucket] = UrlCounts::default();
            // Cap the score at the current window's total, so that a formerly popular item does not keep surviving pruning.
            let total = entry.total();
            entry.score = entry.score.combine(total, u64::min);
            total != UrlCounts::default()
        });
    }

    /// All items, with their counts in the window.
    pub(super) fn totals(&self) -> impl Iterator<Item = (&T, UrlCounts)> {
        self.entries.values().map(|entry| (&entry.item, entry.total()))
    }

    #[cold]
    fn prune(&mut self) {
        let cutoff_score = |metric: fn(&UrlCounts) -> u64| {
            let mut scores: Vec<u64> =
                self.entries.values().map(|entry| metric(&entry.score)).collect();
            *scores.select_nth_unstable_by(RETAINED_PER_METRIC, |score, other| other.cmp(score)).1
        };
        let floor = UrlCounts {
            requests: cutoff_score(|score| score.requests),
            bytes: cutoff_score(|score| score.bytes),
            misses: cutoff_score(|score| score.misses),
        };
        self.entries.retain(|_, entry| {
            entry.score = entry.score.combine(floor, u64::saturating_sub);
            entry.score != UrlCounts::default()
        });
    }
}

impl<T> Entry<T> {
    fn total(&self) -> UrlCounts {
        self.buckets
            .iter()
            .fold(UrlCounts::default(), |sum, bucket| sum.combine(*bucket, u64::wrapping_add))
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;

    use straightway_testing::Random;

    use super::*;

    const MEASURES: [fn(&UrlCounts) -> u64; 3] = [|c| c.requests, |c| c.bytes, |c| c.misses];
    const REQUEST: UrlCounts = UrlCounts { requests: 1, bytes: 10, misses: 0 };

    /// One of 65,535 ranks, with a probability that halves when the rank doubles.
    fn zipf(random: &mut Random) -> u64 {
        let octave = 1 << random.below(16);
        octave + random.below(octave)
    }

    #[test]
    fn the_heavy_hitters_of_a_zipf_stream_are_found_in_bounded_memory() {
        for seed in 0..4 {
            let mut random = Random::new(seed);
            let mut sketch = Sketch::default();
            let mut truth = BTreeMap::<u64, UrlCounts>::new();
            for request in 0..30_000 {
                // Each measure has heavy hitters of its own, and those of bytes are asked for once.
                let (item, bytes, misses) = match random.below(3000) {
                    0 => (1 << 20 | request, (1 + random.below(8)) << 30, 0),
                    1..300 => (1 << 21 | zipf(&mut random), 100, 1),
                    _ => (zipf(&mut random), 1000, 0),
                };
                let counts = UrlCounts { requests: 1, bytes, misses };
                sketch.add(item, counts, || item);
                *truth.entry(item).or_default() += counts;
                assert!(sketch.entries.len() <= CAPACITY);
                if request % 3000 == 0 {
                    sketch.advance();
                }
            }
            assert!(truth.len() > 10 * CAPACITY);
            let found: BTreeMap<u64, UrlCounts> =
                sketch.totals().map(|(item, counts)| (*item, counts)).collect();
            for measure in MEASURES {
                let slack = truth.values().map(measure).sum::<u64>() / RETAINED_PER_METRIC as u64;
                let shown = |item| found.get(item).map_or(0, measure);
                let mut ranked: Vec<_> = truth.iter().map(|(item, c)| (measure(c), item)).collect();
                ranked.sort_by_key(|(count, _)| Reverse(*count));
                for (rank, (count, item)) in ranked.into_iter().enumerate() {
                    let slack = if rank < 7 { slack.min(count / 10) } else { slack };
                    let lost = count.checked_sub(shown(item));
                    assert!(lost.is_some_and(|lost| lost <= slack), "seed {seed}, rank {rank}");
                }
            }
        }
    }

    #[test]
    fn counts_leave_with_their_step() {
        let mut sketch = Sketch::default();
        let requests = |sketch: &Sketch<()>| sketch.totals().map(|((), c)| c.requests).next();
        sketch.add(1, REQUEST, || ());
        sketch.advance();
        sketch.add(1, REQUEST, || ());
        (2..WINDOW_BUCKETS).for_each(|_| sketch.advance());
        for left in [Some(2), Some(1), None] {
            assert_eq!(requests(&sketch), left);
            sketch.advance();
        }
    }

    #[test]
    fn a_newcomer_enters_a_table_that_is_full_of_heavy_items() {
        let mut sketch = Sketch::default();
        let heavy = UrlCounts { requests: 20, bytes: 200, misses: 0 };
        (0..CAPACITY as u64).for_each(|item| sketch.add(item, heavy, || item));
        for other in 1000..3000 {
            sketch.add(other, REQUEST, || other);
            sketch.add(u64::MAX, REQUEST, || u64::MAX);
        }
        let first = sketch.totals().max_by_key(|(_, counts)| counts.requests);
        assert_eq!(first.map(|(item, counts)| (*item, counts.requests)), Some((u64::MAX, 2000)));
    }
}
