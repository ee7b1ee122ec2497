//! Checks and mends all replicas of some files while an operator waits.
//!
//! | file | job |
//! |---|---|
//! | `check.rs` | has each member read its replicas back from its disks, and drop the wrong ones |
//! | `digests.rs` | finds the replicas that lack the digest which the service has promised |
//! | `mend.rs` | has dropped replicas made again |
mod check;
mod digests;
mod mend;

pub(crate) use check::StemCheck;
