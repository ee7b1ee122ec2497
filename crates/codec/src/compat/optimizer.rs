//! The statistics and rules of the crate's optimizer, for types that are named at run time.
use std::collections::HashMap;
use std::mem::discriminant;
use std::time::Duration;

use crate::optimizer::{self, MIN_COMPRESS_BYTES, OptimizationStrategy, Plan, decide};

const MAX_TYPES: usize = 1 << 16;
const PREALLOCATE_BELOW_BYTES: u32 = 1000;
const CACHE_TTL_MS: u16 = 60_000;

/// Another name for `SerializationOptimizer`, used by [`ZeroCopySystem`](super::ZeroCopySystem).
pub type PerformanceOptimizer = SerializationOptimizer;

/// The encoding statistics of one message type.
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
    types: HashMap<String, Record>,
}

#[derive(Debug, Clone, Default)]
struct Record {
    samples: optimizer::TypeStats,
    /// The part of `samples` that callers can borrow.
    stats: TypeStats,
    /// The strategies in force, at most one of each kind.
    applied: Vec<OptimizationStrategy>,
}

impl SerializationOptimizer {
    /// Creates an optimizer without statistics.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts a message of `size` bytes that took `duration` to encode.
    pub fn record_serialization(&mut self, type_name: &str, size: usize, duration: Duration) {
        let Some(Record { samples, stats, .. }) = self.record_of(type_name) else { return };
        samples.serialization_count += 1;
        samples.add_sample(size, duration);
        *stats = TypeStats {
            serialization_count: samples.serialization_count,
            total_serialization_time: samples.total_serialization_time,
            total_size: samples.total_size,
            average_size: samples.average_size,
            average_time: samples.average_time,
        };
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
        let Some(Record { samples, .. }) = self.types.get(type_name) else { return Vec::new() };
        let Plan { pool, compress_from, cache_ms, .. } = decide(samples, Plan::default());
        let compress_from = if compress_from < MIN_COMPRESS_BYTES { 0 } else { compress_from };
        let cache_ms = if cache_ms > 0 { CACHE_TTL_MS } else { 0 };
        let plan = Plan { reserve: 0, pool, compress_from, cache_ms };
        let mut strategies = optimizer::strategies(plan, type_name);
        if samples.total_size > 0 && samples.average_size < f64::from(PREALLOCATE_BELOW_BYTES) {
            let size = usize::try_from(samples.total_size / samples.measured).unwrap_or(0);
            let type_name = type_name.to_owned();
            strategies.insert(0, OptimizationStrategy::PreAllocate { type_name, size });
        }
        strategies
    }

    /// Activates `strategies` for a message type. Each strategy replaces any active strategy of the same variant.
    ///
    /// A [`ZeroCopySystem`](super::ZeroCopySystem#strategies) follows the strategies of a type's registered name, not those of an alias.
    pub fn apply_optimizations(&mut self, type_name: &str, strategies: Vec<OptimizationStrategy>) {
        let Some(Record { applied, .. }) = self.record_of(type_name) else { return };
        for strategy in strategies {
            applied.retain(|earlier| discriminant(earlier) != discriminant(&strategy));
            applied.push(strategy);
        }
    }

    /// The statistics of a type, once a message of it was recorded.
    pub fn type_stats(&self, type_name: &str) -> Option<&TypeStats> {
        let stats = &self.types.get(type_name)?.stats;
        (stats.serialization_count > 0).then_some(stats)
    }

    /// The strategies in force for a type.
    pub fn optimization_strategies(&self, type_name: &str) -> &[OptimizationStrategy] {
        self.types.get(type_name).map_or(&[], |record| &record.applied)
    }

    fn record_of(&mut self, type_name: &str) -> Option<&mut Record> {
        if self.types.len() < MAX_TYPES && !self.types.contains_key(type_name) {
            self.types.insert(type_name.to_owned(), Record::default());
        }
        self.types.get_mut(type_name)
    }
}
