//! Verifies and repairs all replicas of selected files on demand.
//!
//! | file | job |
//! |---|---|
//! | `check.rs` | asks each member to verify its replicas on disk, and to drop corrupt replicas |
//! | `digests.rs` | finds the replicas that do not match the origin's digest |
//! | `mend.rs` | recreates dropped replicas |
mod check;
mod digests;
mod mend;

pub(crate) use check::StemCheck;
