//! Orders index changes and makes them crash-safe: the journal, checkpoints and recovery.
pub(crate) mod change;
pub(crate) mod checkpoint;
pub(crate) mod commit;
pub(crate) mod journal;
pub(crate) mod queue;
pub(crate) mod recover;
pub(crate) mod schedule;
mod state;

pub(crate) use state::DurableState;
