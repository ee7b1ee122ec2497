//! Determines how much memory the process may use, and how much of it the RAM cache gets.
pub(crate) mod budget;
mod decide;
mod hidden;
pub(crate) mod system;

pub(crate) use decide::default_memory_limit;
