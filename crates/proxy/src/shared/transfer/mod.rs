//! The state of responses that clients read while they are being downloaded into the cache.
pub(crate) mod connection_limit;
pub(crate) mod delegates;
pub(crate) mod fill_table;
pub(crate) mod purge_mark;
pub(crate) mod range_tracker;
pub(crate) mod range_trackers;
pub(crate) mod schedule;
pub(crate) mod seam;
pub(crate) mod shared_body;
pub(crate) mod stripe_checks;
