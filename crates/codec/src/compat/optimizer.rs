//! The statistics and rules of the crate's optimizer, for types that are named at run time.
use std::mem::discriminant;
use std::time::{Duration, Instant};

use super::registry::Registration;
use crate::name::NameMap;
use crate::optimizer::{
    self, MIN_COMPRESS_BYTES, OptimizationStrategy, Plan, PlanOverrides, decide,
};

const MAX_TYPES: usize = 1 << 16;
const RECENT_TYPES: u8 = 16;
const PREALLOCATE_BELOW_BYTES: u32 = 1000;
const CACHE_TTL_MS: u16 = 60_000;
/// Of a type that is fast to encode, the first this many messages are timed, and then one in this many. Reading the clock takes longer
/// than encoding a short message. It is a prime, so that a cycle of different messages is sampled evenly.
const TIMING_INTERVAL: u64 = 61;
/// Each message is timed if the mean time of its type is above this.
const MAX_SAMPLED_TIME: Duration = Duration::from_micros(5);

/// Another name for `SerializationOptimizer`, used by [`ZeroCopySystem`](super::ZeroCopySystem).
pub type PerformanceOptimizer = SerializationOptimizer;

/// The encoding statistics of one message type.
///
/// The count and the sizes are exact. If a type's mean time is at most 5 µs, [`ZeroCopySystem`](super::ZeroCopySystem) times only a sample
/// of its messages, and counts the mean time for the others.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TypeStats {
    /// Number of recorded messages.
    pub serialization_count: u64,
    /// Total time spent encoding the recorded messages.
    pub total_serialization_time: Duration,
    /// Total size of the recorded messages in bytes.
    pub total_size: u64,
    /// Mean size in bytes.
    pub average_size: f64,
    /// Mean time to encode a message.
    pub average_time: Duration,
}

/// Collects serialisation statistics per message type, and suggests optimization strategies. Tracks at most 65,536 types.
#[derive(Debug, Clone, Default)]
pub struct SerializationOptimizer {
    /// The index in `records` of each type.
    indices: NameMap<usize>,
    records: Vec<TypeRecord>,
    /// The id and the index in `records` of recently encoded registrations, which saves a lookup by name.
    recent: [(u64, usize); RECENT_TYPES as usize],
}

/// The statistics and strategies of one type.
#[derive(Debug, Clone, Default)]
pub(super) struct TypeRecord {
    stats: TypeStats,
    /// The number of timed messages, and the sum of their times.
    timed_count: u64,
    timed_total: Duration,
    /// The strategies in force, at most one of each kind.
    applied: Vec<OptimizationStrategy>,
    /// The settings that `applied` asks for.
    pub(super) plan: PlanOverrides,
}

impl SerializationOptimizer {
    /// Creates an optimizer without statistics.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts a message of `size` bytes that took `duration` to encode.
    pub fn record_serialization(&mut self, type_name: &str, size: usize, duration: Duration) {
        if let Some(record) = self.record_mut(type_name) {
            record.add(size, Some(duration));
        }
    }

    /// The strategies that the statistics of a type suggest, in this order:
    ///
    /// | strategy | if |
    /// |---|---|
    /// | `PreAllocate` the mean size | the mean size is above 0 and below 1,000 bytes |
    /// | `UsePool` | there were more than 100 messages |
    /// | `Compress` from 1,024 bytes on | the mean size is above 1,024 bytes |
    /// | `Cache` for a minute | the mean time is above 1 ms |
    pub fn optimize_type(&self, type_name: &str) -> Vec<OptimizationStrategy> {
        let Some(stats) = self.type_stats(type_name) else { return Vec::new() };
        let samples = optimizer::TypeStats {
            serialization_count: stats.serialization_count,
            measured: stats.serialization_count,
            average_size: stats.average_size,
            average_time: stats.average_time,
            ..optimizer::TypeStats::default()
        };
        let Plan { pool, compress_from, cache_ms, .. } = decide(&samples, Plan::default());
        let compress_from = if compress_from < MIN_COMPRESS_BYTES { 0 } else { compress_from };
        let cache_ms = if cache_ms > 0 { CACHE_TTL_MS } else { 0 };
        let plan = Plan { reserve: 0, pool, compress_from, cache_ms };
        let mut strategies = optimizer::strategies(plan, type_name);
        if stats.total_size > 0 && stats.average_size < f64::from(PREALLOCATE_BELOW_BYTES) {
            let size = usize::try_from(stats.total_size / stats.serialization_count).unwrap_or(0);
            let type_name = type_name.to_owned();
            strategies.insert(0, OptimizationStrategy::PreAllocate { type_name, size });
        }
        strategies
    }

    /// Activates `strategies` for a message type. Each strategy replaces any active strategy of the same variant.
    ///
    /// A [`ZeroCopySystem`](super::ZeroCopySystem#strategies) follows the strategies of a type's registered name, not those of an alias.
    pub fn apply_optimizations(&mut self, type_name: &str, strategies: Vec<OptimizationStrategy>) {
        let Some(record) = self.record_mut(type_name) else { return };
        for strategy in strategies {
            record.applied.retain(|earlier| discriminant(earlier) != discriminant(&strategy));
            record.applied.push(strategy);
        }
        record.plan = PlanOverrides::from_strategies(&record.applied);
    }

    /// The statistics of a type, once a message of it was recorded.
    pub fn type_stats(&self, type_name: &str) -> Option<&TypeStats> {
        let stats = &self.record(type_name)?.stats;
        (stats.serialization_count > 0).then_some(stats)
    }

    /// The strategies in force for a type.
    pub fn optimization_strategies(&self, type_name: &str) -> &[OptimizationStrategy] {
        self.record(type_name).map_or(&[], |record| &record.applied)
    }

    pub(super) fn record(&self, type_name: &str) -> Option<&TypeRecord> {
        self.records.get(*self.indices.get(type_name)?)
    }

    /// As [`Self::record_mut`], for a registered type.
    #[inline]
    pub(super) fn registered_record(
        &mut self,
        registration: &Registration,
    ) -> Option<&mut TypeRecord> {
        let slot = usize::from(registration.id.to_le_bytes()[0] % RECENT_TYPES);
        if self.recent[slot].0 != registration.id {
            self.recent[slot] = (registration.id, self.index_of(&registration.info.name)?);
        }
        self.records.get_mut(self.recent[slot].1)
    }

    /// Returns the record of a type, and adds one for a new type. Returns `None` if the optimizer is full.
    fn record_mut(&mut self, type_name: &str) -> Option<&mut TypeRecord> {
        let index = self.index_of(type_name)?;
        self.records.get_mut(index)
    }

    fn index_of(&mut self, type_name: &str) -> Option<usize> {
        if let Some(index) = self.indices.get(type_name) {
            return Some(*index);
        }
        let index = self.records.len();
        if index == MAX_TYPES {
            return None;
        }
        self.indices.insert(type_name.to_owned(), index);
        self.records.push(TypeRecord::default());
        Some(index)
    }
}

impl TypeRecord {
    /// Reads the clock if the next message is to be timed.
    #[inline]
    pub(super) fn start_timing(&self) -> Option<Instant> {
        let count = self.stats.serialization_count;
        let is_timed = count < TIMING_INTERVAL
            || count.is_multiple_of(TIMING_INTERVAL)
            || self.stats.average_time > MAX_SAMPLED_TIME;
        is_timed.then(Instant::now)
    }

    /// Counts a message of `size` bytes. One that was not timed counts with the mean time.
    #[inline]
    pub(super) fn add(&mut self, size: usize, duration: Option<Duration>) {
        let stats = &mut self.stats;
        stats.serialization_count += 1;
        stats.total_size = stats.total_size.saturating_add(size as u64);
        stats.average_size = stats.total_size as f64 / stats.serialization_count as f64;
        if let Some(duration) = duration {
            self.timed_count += 1;
            self.timed_total = self.timed_total.saturating_add(duration);
            let mean_ns = self.timed_total.as_nanos() / u128::from(self.timed_count);
            stats.average_time = Duration::from_nanos_u128(mean_ns);
        }
        let duration = duration.unwrap_or(stats.average_time);
        stats.total_serialization_time = stats.total_serialization_time.saturating_add(duration);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts 10,000 messages that each take `time`. Returns their statistics, and how often the clock was read.
    fn count(time: Duration) -> (TypeStats, u64) {
        let mut record = TypeRecord::default();
        for _ in 0..10_000 {
            record.add(100, record.start_timing().map(|_| time));
        }
        (record.stats, record.timed_count)
    }

    #[test]
    fn fast_messages_are_sampled_and_slow_ones_are_all_timed() {
        for (time, timed) in [(Duration::from_nanos(50), 224), (Duration::from_millis(2), 10_000)] {
            let expected = TypeStats {
                serialization_count: 10_000,
                total_serialization_time: time * 10_000,
                total_size: 1_000_000,
                average_size: 100.0,
                average_time: time,
            };
            assert_eq!(count(time), (expected, timed));
        }
    }
}
