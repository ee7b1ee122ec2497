//! The replicas of kept files in a cluster.
//!
//! Each member compares what all hold with the placement, fetches what it lacks, and gives up what is safe elsewhere. The same pass serves
//! a new keep, a join, a lost disk and a removal.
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

pub(super) use census::{ReplicaSources, StemCensus, is_whole};
pub(crate) use confirm::StemShortages;
pub(super) use confirm::lease_name;
pub(super) use replicator::Replicator;
