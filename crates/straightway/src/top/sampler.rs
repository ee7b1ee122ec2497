//! Samples requests for the hottest-URL statistics. A busy thread counts only a fraction of its requests, and a quiet thread counts all.
//!
//! A request is sampled with a probability of one in 2<sup>n</sup> and then counts 2<sup>n</sup> times, so the totals are correct on
//! average. `n` grows with the thread's request rate, and is lower for cache misses and large responses.
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use straightway_proxy::bump;

/// Every request is sampled as long as the thread handles at most this many requests per second.
const MAX_FULL_SAMPLING_RATE: u64 = 64;
/// Each time this many requests are sampled within one period, the sampling probability is halved immediately. Normally it is adjusted only
/// at the end of a period, which is too late for a traffic spike.
const SAMPLES_PER_HALVING: u64 = 256;
/// The maximum of `Sampler::level`. At least one request in `1 << MAX_LEVEL` (128) is sampled on average.
const MAX_LEVEL: u32 = 7;
/// Bodies smaller than `1 << SMALL_BODY_BITS` bytes (64 KiB) get the base sampling probability. From there, it doubles with each doubling
/// of the size, so bodies of 4 MiB or more are always sampled.
const SMALL_BODY_BITS: u32 = 16;
/// A miss is `1 << MISS_LEVELS` (8) times as likely to be sampled as a hit. A miss costs about as much as eight hits, and misses are often
/// rare.
const MISS_LEVELS: u32 = 3;

/// The sampler of one network thread. Only that thread writes it.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// A cache hit with a small body is sampled with a probability of one in `1 << level`.
    level: AtomicU32,
    /// The state of a linear congruential random generator. Sampling every Nth request instead would miss URLs that clients request in a
    /// fixed order.
    rng_state: AtomicU64,
    /// The number of requests sampled in the current period, modulo [`SAMPLES_PER_HALVING`].
    sample_count: AtomicU64,
    /// The sum of the weights of this period's samples, which estimates the number of requests.
    estimated_requests: AtomicU64,
}

impl Sampler {
    /// Decides whether to sample a request. Returns the number of requests that the sample represents, or `None` to skip it. `len` is the
    /// body's length, if known.
    #[inline]
    pub(super) fn sample_weight(&self, len: Option<u64>, is_miss: bool) -> Option<u64> {
        let mut level = self.level.load(Ordering::Relaxed);
        if level > 0 {
            let scaled_len = len.unwrap_or(u64::MAX) >> SMALL_BODY_BITS;
            let level_reduction = scaled_len.bit_width() + if is_miss { MISS_LEVELS } else { 0 };
            level = level.saturating_sub(level_reduction);
            let random = self.rng_state.load(Ordering::Relaxed);
            let random =
                random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            self.rng_state.store(random, Ordering::Relaxed);
            if random.leading_zeros() < level {
                return None;
            }
        }
        self.count_sample(1 << level);
        Some(1 << level)
    }

    /// Ends the sampling period, and sets the next period's probability from the observed request rate.
    pub(super) fn end_period(&self, elapsed_ms: u64) {
        let rate = self.estimated_requests.swap(0, Ordering::Relaxed) * 1000 / elapsed_ms.max(1);
        let level = rate.div_ceil(MAX_FULL_SAMPLING_RATE).next_power_of_two().ilog2();
        self.level.store(level.min(MAX_LEVEL), Ordering::Relaxed);
        self.sample_count.store(0, Ordering::Relaxed);
    }

    fn count_sample(&self, weight: u64) {
        bump(&self.estimated_requests, weight);
        let sample_count = self.sample_count.load(Ordering::Relaxed) + 1;
        self.sample_count.store(sample_count % SAMPLES_PER_HALVING, Ordering::Relaxed);
        if sample_count == SAMPLES_PER_HALVING {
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
        let all_count =
            |requests| (0..requests).all(|_| sampler.sample_weight(SMALL, false) == Some(1));
        for _ in 0..3 {
            assert!(all_count(MAX_FULL_SAMPLING_RATE));
            sampler.end_period(1000);
        }
        assert!(all_count(SAMPLES_PER_HALVING));
        assert!(!all_count(1));
        sampler.end_period(1000);
        sampler.end_period(1000);
        assert!(all_count(SAMPLES_PER_HALVING));
    }

    #[test]
    fn a_busy_thread_takes_few_samples_and_favours_no_place_in_a_cycle() {
        let sampler = Sampler::default();
        let mut samples = 0;
        let mut sums = [0_u64; 4];
        for request in 1..=600_000 {
            if let Some(weight) = sampler.sample_weight(SMALL, false) {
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
            assert!((0..100).all(|_| sampler.sample_weight(len, false) == Some(1)), "{len:?}");
        }
        assert_eq!((0..1000).find_map(|_| sampler.sample_weight(SMALL, true)), Some(16));
    }
}
