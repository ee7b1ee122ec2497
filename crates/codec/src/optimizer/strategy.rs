//! Converts between a [`Plan`] and a list of strategies, so that an application can inspect or override the encoding settings.
use std::time::Duration;

use super::{Plan, PlanOverrides, SerializationOptimizer};

/// An encoding setting for one message type that saves time or memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OptimizationStrategy {
    /// Allocate a buffer of this size up front.
    PreAllocate {
        /// The name of the type.
        type_name: String,
        /// The size of the buffer in bytes.
        size: usize,
    },
    /// Reuse pooled buffers.
    UsePool {
        /// The name of the type.
        type_name: String,
    },
    /// Compress payloads of at least `threshold` bytes.
    Compress {
        /// The name of the type.
        type_name: String,
        /// The smallest payload to compress, in bytes.
        threshold: usize,
    },
    /// Cache encoded messages for reuse.
    Cache {
        /// The name of the type.
        type_name: String,
        /// How long an encoded message of this type is cached.
        ttl: Duration,
    },
}

impl SerializationOptimizer {
    /// The strategies that the statistics of a type suggest now.
    pub fn optimize_type(&self, type_name: &str) -> Vec<OptimizationStrategy> {
        self.suggested_plan(type_name).map_or_else(Vec::new, |plan| strategies(plan, type_name))
    }

    /// Applies strategies to a type, replacing any applied earlier. They override later measurements, and the optimizer chooses only the
    /// remaining settings. An empty list removes all overrides. Does nothing unless the mode is
    /// [`OptimizerMode::On`](crate::OptimizerMode::On).
    pub fn apply_optimizations(
        &self,
        type_name: &'static str,
        strategies: &[OptimizationStrategy],
    ) {
        self.set_overrides(type_name, to_overrides(strategies, type_name));
    }
}

pub(crate) fn strategies(plan: Plan, type_name: &str) -> Vec<OptimizationStrategy> {
    let type_name = || type_name.to_owned();
    let size = plan.reserve as usize;
    let pre =
        (size > 0).then(|| OptimizationStrategy::PreAllocate { type_name: type_name(), size });
    let pool = plan.pool.then(|| OptimizationStrategy::UsePool { type_name: type_name() });
    let threshold = usize::from(plan.compress_from);
    let compress = (threshold > 0)
        .then(|| OptimizationStrategy::Compress { type_name: type_name(), threshold });
    let ttl = Duration::from_millis(u64::from(plan.cache_ms));
    let cache =
        (!ttl.is_zero()).then(|| OptimizationStrategy::Cache { type_name: type_name(), ttl });
    [pre, pool, compress, cache].into_iter().flatten().collect()
}

/// Converts the strategies for the type `name` into plan overrides. Strategies for other types are ignored.
fn to_overrides(strategies: &[OptimizationStrategy], name: &str) -> PlanOverrides {
    use OptimizationStrategy::{Cache, Compress, PreAllocate, UsePool};
    PlanOverrides::from_strategies(strategies.iter().filter(|strategy| match strategy {
        PreAllocate { type_name, .. }
        | UsePool { type_name }
        | Compress { type_name, .. }
        | Cache { type_name, .. } => type_name == name,
    }))
}

impl PlanOverrides {
    /// The settings that `strategies` ask for. The last strategy of each kind counts.
    pub(crate) fn from_strategies<'a>(
        strategies: impl IntoIterator<Item = &'a OptimizationStrategy>,
    ) -> Self {
        let mut applied = Self::default();
        for strategy in strategies {
            match strategy {
                OptimizationStrategy::PreAllocate { size, .. } => applied.reserve = Some(*size),
                OptimizationStrategy::UsePool { .. } => applied.pool = true,
                OptimizationStrategy::Compress { threshold, .. } => {
                    applied.compress_from = Some((*threshold).max(1));
                }
                OptimizationStrategy::Cache { ttl, .. } => applied.keep_for = Some(*ttl),
            }
        }
        applied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_and_strategies_say_the_same() {
        let plan = Plan { reserve: 960, pool: true, compress_from: 1024, cache_ms: 250 };
        let applied = |name| to_overrides(&strategies(plan, "t"), name).apply_to(Plan::default());
        assert_eq!((applied("t"), applied("other")), (plan, Plan::default()));
    }
}
