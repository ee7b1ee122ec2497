//! Alternative forms of the API, for programs that use these names. The rest of the crate needs none of them: a
//! [`Plan`] holds what a list of [`OptimizationStrategy`] says, and [`TypeRegistry::check`] validates messages.
use std::time::Duration;

use crate::archive::type_id;
use crate::error::CodecError;
use crate::header::Header;
use crate::optimizer::{Applied, Plan, SerializationOptimizer};
use crate::registry::TypeRegistry;

/// A way to write a type that saves time or memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OptimizationStrategy {
    /// Ask for a buffer of this size at once.
    PreAllocate {
        /// The name of the type.
        type_name: String,
        /// Bytes.
        size: usize,
    },
    /// Take buffers from the pool that keeps them.
    UsePool {
        /// The name of the type.
        type_name: String,
    },
    /// Compress from this size on.
    Compress {
        /// The name of the type.
        type_name: String,
        /// Bytes.
        threshold: usize,
    },
    /// Keep encoded forms.
    Cache {
        /// The name of the type.
        type_name: String,
        /// For how long.
        ttl: Duration,
    },
}

impl SerializationOptimizer {
    /// The strategies that the statistics of a type suggest now.
    pub fn optimize_type(&self, type_name: &str) -> Vec<OptimizationStrategy> {
        self.wanted(type_name).map_or_else(Vec::new, |plan| strategies(plan, type_name))
    }

    /// Puts strategies in force for a type, in place of those applied before. They stay in force whatever is measured
    /// later; the optimizer decides what they leave open. An empty list returns every decision to it. Does nothing unless
    /// the mode is [`OptimizerMode::On`](crate::OptimizerMode::On).
    pub fn apply_optimizations(
        &self,
        type_name: &'static str,
        strategies: &[OptimizationStrategy],
    ) {
        self.apply(type_name, decisions(strategies, type_name));
    }
}

fn strategies(plan: Plan, type_name: &str) -> Vec<OptimizationStrategy> {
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

/// The strategies for the type `name`. Those for other types are ignored.
fn decisions(strategies: &[OptimizationStrategy], name: &str) -> Applied {
    let mut applied = Applied::default();
    for strategy in strategies {
        match strategy {
            OptimizationStrategy::PreAllocate { type_name, size } if type_name == name => {
                applied.reserve = Some(*size);
            }
            OptimizationStrategy::UsePool { type_name } if type_name == name => {
                applied.pool = true;
            }
            OptimizationStrategy::Compress { type_name, threshold } if type_name == name => {
                applied.compress_from = Some((*threshold).max(1));
            }
            OptimizationStrategy::Cache { type_name, ttl } if type_name == name => {
                applied.keep_for = Some(*ttl);
            }
            _ => {}
        }
    }
    applied
}

impl TypeRegistry {
    /// Whether the bytes are a valid value of the current version of a type, named by its name or an alias.
    ///
    /// A whole message, with its [`Header`], is refused if the header names another registered type or another version. A
    /// bare archive does not say what it is. Only its layout is checked then, so an archive of another type with the same
    /// layout is valid too. Keep the header, and use [`Self::check`], where that matters.
    ///
    /// # Errors
    /// [`CodecError::UnknownType`], [`CodecError::Invalid`]; [`CodecError::WrongType`] and [`CodecError::UnknownVersion`]
    /// for whole messages.
    pub fn validate_type(&self, name: &str, bytes: &[u8]) -> Result<(), CodecError> {
        let wanted = self.get_type_info(name);
        let wanted = wanted.ok_or(CodecError::UnknownType { id: type_id(name) })?;
        // A text at the start of an archive can look like a header. So the rest has to be what the header says, too.
        let message = Header::parse(bytes).and_then(|(header, rest)| self.check(&header, rest));
        match message.map(|message| message.info) {
            Ok(found) if found.id != wanted.id => {
                Err(CodecError::WrongType { found: found.name, wanted: wanted.name })
            }
            Ok(found) if found.version != wanted.version => {
                let (name, version, known) = (found.name, found.version, wanted.version);
                Err(CodecError::UnknownVersion { name, version, known })
            }
            Err(CodecError::UnknownVersion { name, version, known }) if name == wanted.name => {
                Err(CodecError::UnknownVersion { name, version, known })
            }
            _ => wanted.validate(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_and_strategies_say_the_same() {
        let plan = Plan { reserve: 960, pool: true, compress_from: 1024, cache_ms: 250 };
        let applied = |name| decisions(&strategies(plan, "t"), name).over(Plan::default());
        assert_eq!((applied("t"), applied("other")), (plan, Plan::default()));
    }
}
