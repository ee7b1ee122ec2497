//! Reads the data of releases that predate the ledger: keeps, and shelves (per-repository lists of artifact records).
//!
//! Both are stored as durable cache entries whose `note` field holds a JSON record. A cluster also has the records in its Raft log. Every
//! later release must be able to open such a cache, so `notes.rs`, `record.rs` and `migrate.rs` are permanent. `cluster.rs` supports
//! rolling upgrades.
mod cluster;
mod migrate;
mod notes;
mod record;

pub(super) use cluster::{LegacyRecords, remove_all};
pub(super) use migrate::{UNTAGGED_GENERATION, migrate};
pub(super) use notes::LegacyCacheKeeps;
