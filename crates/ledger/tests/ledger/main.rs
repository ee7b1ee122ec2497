//! The rules of the ledger, as tables and as properties of random changes.
#![expect(clippy::expect_used, reason = "a test fails by a panic")]

mod commits;
mod history;
mod holds;
mod kit;
mod merging;
mod mirrors;
mod own_holds;
mod preconditions;
mod pruning;
mod purges;
mod random;
mod removals;
mod revocations;
mod streams;
mod tag_changes;
