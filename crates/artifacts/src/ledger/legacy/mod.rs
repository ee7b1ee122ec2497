//! Reads the data of releases that predate the ledger: keeps, and shelves (per-repository lists of artifact records).
//!
//! Each is a keep of the cache whose note is a JSON record. In a cluster, the log has the records too. A cache with such keeps must open
//! in every later release, so `notes.rs`, `record.rs` and `migrate.rs` stay. `cluster.rs` serves a rolling upgrade.
mod cluster;
mod migrate;
mod notes;
mod record;

pub(super) use cluster::{LegacyRecords, remove_all};
pub(super) use migrate::{UNTAGGED_GENERATION, migrate};
pub(super) use notes::LegacyNotes;
