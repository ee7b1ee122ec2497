//! Chooses the requests that are counted, so that counting costs a busy thread next to nothing and a quiet thread counts exactly.
//!
//! A request is chosen with a probability of one in 2<sup>n</sup> and then counts 2<sup>n</sup> times, so sums are right on average. `n`
//! follows the thread's rate of requests, and is lower for requests that cost more or send more.
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use straightway_proxy::bump;

/// Up to this many requests a second, all are chosen.
const EXACT_RATE: u64 = 64;
/// The probability halves after this many samples in one period, so that a sudden load need not wait for the period's end.
const BURST: u64 = 256;
/// The highest level of the sampler. The probability of being chosen is therefore at least one in 128.
const MAX_LEVEL: u32 = 7;
/// Bodies below 2 to this power of bytes count as small. The probability of being chosen doubles with each doubling of the body, from 64
/// KiB on. So all bodies from 4 MiB on are chosen.
const SMALL_BODY_BITS: u32 = 16;
/// A miss is chosen 2 to this power times as often as a hit. It costs about eight hits, and misses are often a small share of the requests.
const MISS_LEVELS: u32 = 3;

/// The sampler of one network thread. Only that thread writes it.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// A small hit is chosen once in `1 << level` times.
    level: AtomicU32,
    /// The state of a linear congruential generator. A fixed stride would miss the URLs that clients ask for in a fixed order.
    random: AtomicU64,
    /// Samples in this period.
    samples: AtomicU64,
    /// The sum of the weights of this period's samples, which estimates the number of requests.
    requests: AtomicU64,
}

impl Sampler {
    /// For how many requests this one counts. `None`: it is not chosen. `len` is that of the body, if it is known.
    #[inline]
    pub(super) fn weight(&self, len: Option<u64>, is_miss: bool) -> Option<u64> {
        let mut level = self.level.load(Ordering::Relaxed);
        if level > 0 {
            let size = len.unwrap_or(u64::MAX) >> SMALL_BODY_BITS;
            let lower = u64::BITS - size.leading_zeros() + if is_miss { MISS_LEVELS } else { 0 };
            level = level.saturating_sub(lower);
            let random = self.random.load(Ordering::Relaxed);
            let random =
                random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            self.random.store(random, Ordering::Relaxed);
            if random.leading_zeros() < level {
                return None;
            }
        }
        self.count_sample(1 << level);
        Some(1 << level)
    }

    /// Sets the probability by the rate in the period that ends.
    pub(super) fn end_period(&self, lasted_ms: u64) {
        let rate = self.requests.swap(0, Ordering::Relaxed) * 1000 / lasted_ms.max(1);
        let level = rate.div_ceil(EXACT_RATE).next_power_of_two().ilog2();
        self.level.store(level.min(MAX_LEVEL), Ordering::Relaxed);
        self.samples.store(0, Ordering::Relaxed);
    }

    fn count_sample(&self, weight: u64) {
        bump(&self.requests, weight);
        let samples = self.samples.load(Ordering::Relaxed) + 1;
        self.samples.store(samples % BURST, Ordering::Relaxed);
        if samples == BURST {
            let level = self.level.load(Ordering::Relaxed) + 1;
            self.level.store(level.min(MAX_LEVEL), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Option<u64> = Some(1024);

    #[test]
    fn a_quiet_thread_counts_every_request_also_after_a_load() {
        let sampler = Sampler::default();
        let all_count = |requests| (0..requests).all(|_| sampler.weight(SMALL, false) == Some(1));
        for _ in 0..3 {
            assert!(all_count(EXACT_RATE));
            sampler.end_period(1000);
        }
        assert!(all_count(BURST));
        assert!(!all_count(1));
        sampler.end_period(1000);
        sampler.end_period(1000);
        assert!(all_count(BURST));
    }

    #[test]
    fn a_busy_thread_takes_few_samples_and_favours_no_place_in_a_cycle() {
        let sampler = Sampler::default();
        let mut samples = 0;
        let mut sums = [0_u64; 4];
        for request in 1..=600_000 {
            if let Some(weight) = sampler.weight(SMALL, false) {
                samples += 1;
                sums[request % 4] += weight;
            }
            if request % 20_000 == 0 {
                sampler.end_period(1000);
            }
        }
        assert!(samples < 7000, "{samples}");
        assert!(sums.iter().all(|sum| sum.abs_diff(150_000) < 15_000), "{sums:?}");
        for len in [Some(4 << 20), Some(u64::MAX), None] {
            assert!((0..100).all(|_| sampler.weight(len, false) == Some(1)), "{len:?}");
        }
        assert_eq!((0..1000).find_map(|_| sampler.weight(SMALL, true)), Some(16));
    }
}
