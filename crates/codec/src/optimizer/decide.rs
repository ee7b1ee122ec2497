//! The optimizer's rules: from statistics to a plan.
use std::time::Duration;

use super::TypeStats;

/// The encoding settings for one message type: buffer size, pooling, compression and caching.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Plan {
    /// Initial size in bytes of the buffer that a message is encoded into, or 0 for the default size.
    pub reserve: u32,
    /// Whether buffers are kept for reuse.
    pub pool: bool,
    /// Minimum payload length for compression, in bytes. 0 disables compression.
    pub compress_from: u16,
    /// How long encoded messages are cached, in milliseconds. 0 disables caching.
    pub cache_ms: u16,
}

/// Buffer pooling is enabled for a type once more than this many messages have been encoded.
const POOL_AFTER_MESSAGES: u64 = 100;
/// Minimum payload size for compression, in bytes. Message types whose average size is at most this value use `MIN_SHORT_COMPRESS_BYTES`
/// instead.
pub(crate) const MIN_COMPRESS_BYTES: u16 = 1024;
/// Minimum payload size for compression, in bytes, for types with short messages (on average at most `MIN_COMPRESS_BYTES`). The zstd
/// dictionary makes even such small payloads shrink.
const MIN_SHORT_COMPRESS_BYTES: u16 = 64;
/// Compression stays on while the ratio of compressed to plain size is below this.
const STOP_COMPRESSION_RATIO: f64 = 0.8;
/// Compression is switched on again when the ratio of compressed to plain size is below this.
const RESUME_COMPRESSION_RATIO: f64 = 0.75;
/// Number of bytes that must have been compressed before the measured ratio is trusted.
const MIN_RATIO_SAMPLE_BYTES: u64 = 16 * 1024;
/// How long an encoded message is cached, in milliseconds.
const CACHE_TTL_MS: u16 = 250;
/// Encoded forms are cached if encoding takes longer than this on average.
const SLOW_ENCODE_TIME: Duration = Duration::from_millis(1);

/// Computes a type's next encoding [`Plan`] from its statistics and its current plan, `now`. A pure function.
pub fn decide(stats: &TypeStats, now: Plan) -> Plan {
    if stats.measured == 0 {
        return now;
    }
    // Size the buffer for the largest recent message, because the mean would be too small for half of the messages. Shrink the reservation
    // only when it is more than twice that size, so that it does not change with every message.
    let wanted =
        u32::try_from(stats.recent_max.div_ceil(64).saturating_mul(64)).unwrap_or(u32::MAX);
    let settled = now.reserve >= wanted && now.reserve / 2 <= wanted;
    let reserve = if settled { now.reserve } else { wanted };
    let large = stats.average_size > f64::from(MIN_COMPRESS_BYTES);
    let pays = if stats.compressed_from < MIN_RATIO_SAMPLE_BYTES {
        true
    } else {
        let ratio = stats.compressed_to as f64 / stats.compressed_from as f64;
        ratio
            < if now.compress_from > 0 { STOP_COMPRESSION_RATIO } else { RESUME_COMPRESSION_RATIO }
    };
    let dear = stats.average_time > SLOW_ENCODE_TIME;
    let reused = stats.reused * 2 > stats.serialization_count;
    Plan {
        reserve,
        pool: now.pool || stats.serialization_count > POOL_AFTER_MESSAGES,
        compress_from: match (pays, large) {
            (false, _) => 0,
            (true, true) => MIN_COMPRESS_BYTES,
            (true, false) => MIN_SHORT_COMPRESS_BYTES,
        },
        cache_ms: if dear || reused { CACHE_TTL_MS } else { 0 },
    }
}

impl Plan {
    /// Packs the plan into a `u64`: 31 bits for `reserve`, 1 for `pool`, and 16 each for `compress_from` and `cache_ms`.
    pub(super) fn pack(self) -> u64 {
        u64::from(self.reserve.min(u32::MAX >> 1)) << 33
            | u64::from(self.pool) << 32
            | u64::from(self.compress_from) << 16
            | u64::from(self.cache_ms)
    }

    pub(super) fn unpack(word: u64) -> Self {
        Self {
            reserve: u32::try_from(word >> 33).unwrap_or(u32::MAX),
            pool: word >> 32 & 1 == 1,
            compress_from: u16::try_from(word >> 16 & 0xffff).unwrap_or(u16::MAX),
            cache_ms: u16::try_from(word & 0xffff).unwrap_or(u16::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats(count: u64, size: u64, micros: u64) -> TypeStats {
        TypeStats {
            serialization_count: count,
            measured: count,
            average_size: size as f64,
            average_time: Duration::from_micros(micros),
            recent_max: size,
            ..TypeStats::default()
        }
    }

    #[test]
    fn each_strategy_follows_from_the_measurements() {
        let none = Plan::default();
        assert_eq!(decide(&TypeStats::default(), none), none, "nothing is known");
        let small = decide(&stats(10, 200, 1), none);
        assert_eq!(small, Plan { reserve: 256, pool: false, compress_from: 64, cache_ms: 0 });
        assert!(decide(&stats(101, 200, 1), none).pool);
        assert_eq!(decide(&stats(10, 5000, 1), none).compress_from, 1024);
        assert_eq!(decide(&stats(10, 200, 1500), none).cache_ms, 250);
        let reused = TypeStats { reused: 6, ..stats(10, 200, 1) };
        assert_eq!(decide(&reused, none).cache_ms, 250);
    }

    #[test]
    fn compression_that_does_not_pay_ends_and_does_not_flap() {
        let on = Plan { compress_from: 1024, ..Plan::default() };
        let with_ratio = |percent: u64| TypeStats {
            compressed_from: 100_000,
            compressed_to: percent * 1000,
            ..stats(10, 5000, 1)
        };
        assert_eq!(decide(&with_ratio(95), on).compress_from, 0);
        assert_eq!(decide(&with_ratio(78), on).compress_from, 1024, "kept");
        assert_eq!(decide(&with_ratio(78), Plan::default()).compress_from, 0, "not taken up");
        assert_eq!(decide(&with_ratio(50), Plan::default()).compress_from, 1024);
    }

    #[test]
    fn a_reserve_does_not_move_with_every_message() {
        let now = Plan { reserve: 1024, ..Plan::default() };
        assert_eq!(decide(&stats(10, 700, 1), now).reserve, 1024);
        assert_eq!(decide(&stats(10, 1100, 1), now).reserve, 1152);
        assert_eq!(decide(&stats(10, 100, 1), now).reserve, 128);
    }

    #[test]
    fn a_plan_fits_into_one_word() {
        let plan = Plan { reserve: 960, pool: true, compress_from: 1024, cache_ms: 250 };
        assert_eq!(Plan::unpack(plan.pack()), plan);
    }
}
