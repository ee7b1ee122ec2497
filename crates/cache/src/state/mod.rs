//! The state that the parts of an open cache share in memory.
pub(crate) mod catalog;
pub(crate) mod claim;
pub(crate) mod description;
pub(crate) mod disk;
pub(crate) mod dropped;
pub(crate) mod ghosts;
pub(crate) mod keeps;
pub(crate) mod orphans;
pub(crate) mod overdue;
pub(crate) mod pack_tail;
pub(crate) mod places;
pub(crate) mod progress;
pub(crate) mod rules;
mod shared_set;
pub(crate) mod tick_count;
