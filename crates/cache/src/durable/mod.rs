//! The order of changes, and how it survives a crash.
pub(crate) mod checkpoint;
pub(crate) mod commit;
pub(crate) mod journal;
pub(crate) mod recover;
