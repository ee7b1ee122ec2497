//! Encoding settings with which the application overrides the optimizer.
use std::time::Duration;

use super::Plan;

/// Encoding settings that the application has fixed for a type. The optimizer chooses the remaining settings.
///
/// Sizes and durations are stored at full width here, because the smaller integer fields of a [`Plan`] cannot hold every value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PlanOverrides {
    pub(crate) reserve: Option<usize>,
    pub(crate) pool: bool,
    pub(crate) compress_from: Option<usize>,
    pub(crate) keep_for: Option<Duration>,
}

impl PlanOverrides {
    /// Applies these overrides to the optimizer's plan.
    pub(crate) fn apply_to(self, plan: Plan) -> Plan {
        let narrow = |value: u128| u16::try_from(value.max(1)).unwrap_or(u16::MAX);
        Plan {
            reserve: self
                .reserve
                .map_or(plan.reserve, |size| u32::try_from(size).unwrap_or(u32::MAX)),
            pool: self.pool || plan.pool,
            compress_from: self
                .compress_from
                .map_or(plan.compress_from, |from| narrow(from as u128)),
            cache_ms: self.keep_for.map_or(plan.cache_ms, |time| narrow(time.as_millis())),
        }
    }
}
