//! Verifies all replicas of selected files on demand.
//!
//! | file | job |
//! |---|---|
//! | `check.rs` | asks each member to verify its replicas on disk, and to drop corrupt replicas |
//! | `digests.rs` | finds the replicas that do not match the origin's digest |
mod check;
mod digests;

pub use check::ReplicaChecker;
pub(crate) use check::StemCheck;
