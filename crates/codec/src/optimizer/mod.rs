//! Measures how types are encoded, and plans how to encode the next message of each. The [`Encoder`](crate::Encoder) follows
//! the plan.
//!
//! After a short warm-up, only one message in 64 is measured, so the overhead is negligible. A plan is a pure function of the statistics
//! ([`decide()`]), with hysteresis, and is published in one atomic word.
mod applied;
mod decide;
mod strategy;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

pub(crate) use applied::PlanOverrides;
pub(crate) use decide::MIN_COMPRESS_BYTES;
pub use decide::{Plan, decide};
pub use strategy::OptimizationStrategy;
pub(crate) use strategy::strategies;

/// The mode of the optimizer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OptimizerMode {
    /// The optimizer does nothing. All types are encoded in the same way.
    Off,
    /// The optimizer measures messages and reports the settings that it would choose, but the encoder does not use them.
    Observe,
    /// The optimizer measures messages, and the encoder uses the settings that it chooses.
    #[default]
    On,
}

/// Encoding statistics of one message type. Only a sample of the messages is measured for time and size.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct TypeStats {
    /// Number of encoded messages.
    pub serialization_count: u64,
    /// Number of messages that were sampled for their size and encoding time.
    pub measured: u64,
    /// Total time spent encoding the measured messages.
    pub total_serialization_time: Duration,
    /// Total size of the measured messages in bytes.
    pub total_size: u64,
    /// Mean size in bytes.
    pub average_size: f64,
    /// Mean time to encode a message.
    pub average_time: Duration,
    /// A decaying maximum of the message size in bytes. Each measurement sets it to `max(size, recent_max * 15 / 16)`.
    pub recent_max: u64,
    /// Total size of the compressed payloads before compression, in bytes.
    pub compressed_from: u64,
    /// Bytes after compression.
    pub compressed_to: u64,
    /// Requests that were served from the cache of encoded messages.
    pub reused: u64,
}

impl TypeStats {
    /// Adds a measured message to the totals and means.
    pub(crate) fn add_sample(&mut self, size: usize, took: Duration) {
        self.measured += 1;
        self.total_serialization_time = self.total_serialization_time.saturating_add(took);
        self.total_size = self.total_size.saturating_add(size as u64);
        self.average_size = self.total_size as f64 / self.measured as f64;
        let mean_ns = self.total_serialization_time.as_nanos() / u128::from(self.measured);
        self.average_time = Duration::from_nanos_u128(mean_ns);
        self.recent_max = (self.recent_max - self.recent_max / 16).max(size as u64);
    }
}

/// Collects encoding statistics for each message type, and chooses the type's buffer size, pooling, compression and caching from them.
/// Shared by all encoding threads.
#[derive(Debug)]
pub struct SerializationOptimizer {
    mode: OptimizerMode,
    /// One profile for each type. There are few types, so a linear search is faster than hashing a
    /// name.
    slots: RwLock<Vec<Arc<TypeProfile>>>,
}

/// The statistics and the current encoding settings of one message type.
#[derive(Debug)]
pub(crate) struct TypeProfile {
    name: &'static str,
    mode: OptimizerMode,
    count: AtomicU64,
    /// The current [`Plan`], packed into a `u64`. It is written only under the `state` mutex, so that a plan computed from a new
    /// measurement cannot overwrite the application's concurrent override.
    plan: AtomicU64,
    /// The application's override for the minimum payload size to compress, or [`AUTO_THRESHOLD`] if there is none. It is atomic because it
    /// is read for every payload.
    compress_from: AtomicUsize,
    state: Mutex<ProfileState>,
}

/// The value of `compress_from` when the program leaves the threshold to the optimizer.
const AUTO_THRESHOLD: usize = usize::MAX;

#[derive(Debug, Default)]
struct ProfileState {
    stats: TypeStats,
    applied: PlanOverrides,
}

/// One message in this many is measured.
const SAMPLE_EVERY: u64 = 64;
/// Number of initial messages of a type that are all measured, to learn quickly.
const WARMUP_MESSAGES: u64 = 128;

impl SerializationOptimizer {
    /// Creates an optimizer without statistics.
    pub fn new(mode: OptimizerMode) -> Self {
        Self { mode, slots: RwLock::default() }
    }

    /// The optimizer's mode.
    pub fn mode(&self) -> OptimizerMode {
        self.mode
    }

    pub(crate) fn get_or_create_profile(&self, name: &'static str) -> Arc<TypeProfile> {
        if let Some(slot) = self.find(name) {
            return slot;
        }
        let mut slots = self.slots.write();
        // Check again, because another thread may have added the profile before this thread got the write lock.
        if let Some(slot) = slots.iter().find(|slot| slot.name == name) {
            return slot.clone();
        }
        let slot = Arc::new(TypeProfile {
            name,
            mode: self.mode,
            count: AtomicU64::new(0),
            plan: AtomicU64::new(0),
            compress_from: AtomicUsize::new(AUTO_THRESHOLD),
            state: Mutex::default(),
        });
        slots.push(slot.clone());
        slot
    }

    fn find(&self, name: &str) -> Option<Arc<TypeProfile>> {
        // Compare the pointers first as a fast path, because equal names are nearly always the same static string.
        let same = |slot: &&Arc<TypeProfile>| std::ptr::eq(slot.name, name) || slot.name == name;
        self.slots.read().iter().find(same).cloned()
    }

    /// Counts a message that was encoded without the [`Encoder`](crate::Encoder).
    pub fn record_serialization(&self, type_name: &'static str, size: usize, took: Duration) {
        let slot = self.get_or_create_profile(type_name);
        slot.count.fetch_add(1, Ordering::Relaxed);
        slot.record(size, took);
    }

    /// The statistics of a type.
    pub fn stats(&self, type_name: &str) -> Option<TypeStats> {
        self.find(type_name).map(|slot| slot.stats())
    }

    /// Returns the encoding [`Plan`] that a type's current statistics suggest.
    pub(crate) fn suggested_plan(&self, type_name: &str) -> Option<Plan> {
        self.find(type_name).map(|slot| decide(&slot.stats(), slot.plan()))
    }

    /// Sets the application's overrides for a type, replacing any earlier overrides. Does nothing unless the mode is [`OptimizerMode::On`].
    pub(crate) fn set_overrides(&self, type_name: &'static str, applied: PlanOverrides) {
        if self.mode == OptimizerMode::On {
            self.get_or_create_profile(type_name).set_overrides(applied);
        }
    }

    /// Statistics and plan of each type. The plan is in force only if the mode is [`OptimizerMode::On`].
    pub fn report(&self) -> Vec<(&'static str, TypeStats, Plan)> {
        let mut report: Vec<_> =
            self.slots.read().iter().map(|slot| (slot.name, slot.stats(), slot.plan())).collect();
        report.sort_by_key(|(name, ..)| *name);
        report
    }
}

impl TypeProfile {
    /// Returns the encoding [`Plan`] for the next message, and whether to measure that message.
    pub(crate) fn plan_next_message(&self) -> (Plan, bool) {
        if self.mode == OptimizerMode::Off {
            return (Plan::default(), false);
        }
        // Use a load and a store instead of an atomic increment, so that no thread waits for another. A race may miscount a message, which
        // is acceptable.
        let turn = self.count.load(Ordering::Relaxed);
        self.count.store(turn + 1, Ordering::Relaxed);
        (self.effective_plan(), turn < WARMUP_MESSAGES || turn.is_multiple_of(SAMPLE_EVERY))
    }

    /// Returns the encoding [`Plan`] to use. This is the default plan unless the mode is [`OptimizerMode::On`].
    pub(crate) fn effective_plan(&self) -> Plan {
        if self.mode == OptimizerMode::On { self.plan() } else { Plan::default() }
    }

    /// Returns the latest encoding [`Plan`], including the application's overrides, regardless of the optimizer's mode.
    fn plan(&self) -> Plan {
        Plan::unpack(self.plan.load(Ordering::Relaxed))
    }

    fn set_overrides(&self, applied: PlanOverrides) {
        let mut state = self.state.lock();
        state.applied = applied;
        let from =
            state.applied.compress_from.map_or(AUTO_THRESHOLD, |from| from.min(AUTO_THRESHOLD - 1));
        self.compress_from.store(from, Ordering::Relaxed);
        self.plan.store(applied.apply_to(Plan::default()).pack(), Ordering::Relaxed);
    }

    /// How long an encoded message of this type is cached.
    pub(crate) fn cache_ttl(&self) -> Duration {
        let planned = || Duration::from_millis(u64::from(self.effective_plan().cache_ms));
        self.state.lock().applied.keep_for.unwrap_or_else(planned)
    }

    /// Whether to compress a payload of `len` bytes. If compression is off because the type compressed poorly, one message in
    /// `SAMPLE_EVERY` is still compressed, to notice when that changes.
    pub(crate) fn should_compress(&self, len: usize) -> bool {
        if self.mode != OptimizerMode::On {
            return true;
        }
        let from = self.compress_from.load(Ordering::Relaxed);
        if from != AUTO_THRESHOLD {
            return len >= from;
        }
        let from = usize::from(self.plan().compress_from);
        let again = self.count.load(Ordering::Relaxed).is_multiple_of(SAMPLE_EVERY);
        if from == 0 { again } else { len >= from }
    }

    pub(crate) fn record(&self, size: usize, took: Duration) {
        let mut state = self.state.lock();
        state.stats.add_sample(size, took);
        let decided = decide(&self.with_count(state.stats), self.plan());
        self.plan.store(state.applied.apply_to(decided).pack(), Ordering::Relaxed);
    }

    pub(crate) fn record_compression(&self, from: usize, to: usize) {
        let mut state = self.state.lock();
        state.stats.compressed_from += from as u64;
        state.stats.compressed_to += to as u64;
    }

    pub(crate) fn record_reuse(&self) {
        self.state.lock().stats.reused += 1;
    }

    fn stats(&self) -> TypeStats {
        self.with_count(self.state.lock().stats)
    }

    fn with_count(&self, stats: TypeStats) -> TypeStats {
        TypeStats { serialization_count: self.count.load(Ordering::Relaxed), ..stats }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mode_on_follows_plans() {
        for (mode, acts) in [
            (OptimizerMode::Off, false),
            (OptimizerMode::Observe, false),
            (OptimizerMode::On, true),
        ] {
            let optimizer = SerializationOptimizer::new(mode);
            let wanted = [OptimizationStrategy::UsePool { type_name: "t".to_owned() }];
            optimizer.apply_optimizations("t", &wanted);
            assert_eq!(
                optimizer.get_or_create_profile("t").effective_plan().pool,
                acts,
                "{mode:?}"
            );
            // Slow to encode, so its encoded form is kept if the optimizer is on.
            optimizer.record_serialization("t", 100, Duration::from_millis(5));
            assert_eq!(
                optimizer.get_or_create_profile("t").effective_plan().cache_ms > 0,
                acts,
                "{mode:?}"
            );
            let shown = optimizer.optimize_type("t");
            assert!(
                shown.iter().any(|strategy| matches!(strategy, OptimizationStrategy::Cache { .. }))
            );
        }
    }

    #[test]
    fn huge_measurements_saturate() {
        let optimizer = SerializationOptimizer::new(OptimizerMode::On);
        for _ in 0..2 {
            optimizer.record_serialization("t", usize::MAX, Duration::MAX);
        }
        assert_eq!(optimizer.report()[0].1.total_serialization_time, Duration::MAX);
    }

    #[test]
    fn applied_strategies_stay_in_force_until_they_are_removed() {
        let optimizer = SerializationOptimizer::new(OptimizerMode::On);
        let type_name = || "t".to_owned();
        let in_force = || optimizer.report()[0].2;
        let size = 100_000;
        let threshold = 90_000;
        let ttl = Duration::from_mins(2);
        let wanted = [
            OptimizationStrategy::PreAllocate { type_name: type_name(), size },
            OptimizationStrategy::Compress { type_name: type_name(), threshold },
            OptimizationStrategy::Cache { type_name: type_name(), ttl },
        ];
        optimizer.apply_optimizations("t", &wanted);
        for _ in 0..=101 {
            optimizer.record_serialization("t", 100, Duration::from_micros(1));
        }
        let slot = optimizer.get_or_create_profile("t");
        assert_eq!((in_force().reserve, slot.cache_ttl()), (100_000, ttl));
        assert_eq!([threshold - 1, threshold].map(|len| slot.should_compress(len)), [false, true]);
        assert!(in_force().pool, "decided by the optimizer, as nothing was said about it");

        optimizer.apply_optimizations("t", &[]);
        optimizer.record_serialization("t", 100, Duration::from_micros(1));
        let decided = Plan { reserve: 128, pool: true, compress_from: 64, cache_ms: 0 };
        assert_eq!((in_force(), slot.cache_ttl()), (decided, Duration::ZERO));
    }
}
