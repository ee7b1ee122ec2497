//! Reports on a member's state: `status` for people, `metrics` for monitoring.
pub(crate) mod metrics;
pub(crate) mod status;
