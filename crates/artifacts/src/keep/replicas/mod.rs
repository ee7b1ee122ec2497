//! Replicates kept (eviction-protected) files across a cluster.
//!
//! In a replication pass, each member compares the replicas that all members store with the replicas assigned to them. It fetches the ones
//! that it lacks, and releases surplus copies that are safely stored elsewhere. The same pass handles newly kept files, a new member, a
//! lost disk and a member's removal.
//!
//! | file | job |
//! |---|---|
//! | `replicator.rs` | learns the voters, and computes the placement |
//! | `census.rs` | what the members hold under one stem, and what follows from that, without I/O |
//! | `exchange.rs` | their lists and bytes on the way between members |
//! | `pass.rs` | one pass, and the task that repeats it |
//! | `rounds.rs` | has all members make passes while an operator waits |
//! | `confirm.rs` | counts the durable replicas of a command's files before its commit |
//! | `imports.rs` | tells an import on which members its files have room |
mod census;
mod confirm;
mod exchange;
mod imports;
mod pass;
mod replicator;
mod rounds;

pub(super) use census::{ReplicaListing, ReplicaSources, is_complete};
pub(crate) use confirm::StemShortages;
pub(super) use confirm::lease_name;
pub(super) use replicator::Replicator;
