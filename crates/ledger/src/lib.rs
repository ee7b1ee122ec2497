//! The ledger tracks which artifact versions a site has, where their tags point, and who keeps them for how long.
//!
//! It is a state machine without I/O or a clock, so standalone nodes and cluster members run the same code. A [`Change`] is applied
//! atomically, and yields the [`Effects`] that the caches must carry out. The ledger does not know which files are actually cached.
//!
//! ```text
//!   BeginLease --> the command stores its files, and checks their replicas --> Commit --> Effects --> the caches
//! ```
//!
//! | file | job |
//! |---|---|
//! | `ledger.rs` | [`Ledger`]: applies changes and answers questions. Begin here |
//! | `change.rs`, `error.rs`, `effects.rs`, `tag_changes.rs` | its input and its output |
//! | `commands/` | what each command does |
//! | `state/` | what is stored: items, tags, mirrors, leases and the history |
//! | `catalog.rs`, `index.rs` | the indexes, by which a command reads only its own items |
//! | `stream.rs`, `parallel.rs` | the stored form, and the threads that read it |
//! | `expiry.rs` | [`ExpiryTracker`]: when holds and leases end |
mod catalog;
mod change;
mod commands;
mod effects;
mod error;
mod expiry;
mod index;
mod ledger;
mod names;
mod parallel;
mod state;
mod stream;
mod tag_changes;

pub use change::{
    Action, Addition, Change, ChangeStamp, Command, Expiry, HistoryNote, HoldSelector, NewHold,
    NewTag, Precondition, Removal,
};
pub use commands::PruneObstacle;
pub use effects::Effects;
pub use error::LedgerError;
pub use expiry::{ExpiryTracker, LEASE_TTL};
pub use ledger::Ledger;
pub use names::{HoldOwner, ItemId, LeaseId, LedgerId, MirrorId, RepositoryId, Text};
pub use state::{
    ChangeTime, Discard, File, FileParts, FileRole, History, HistoryAction, HistoryEntry,
    HistoryItem, HistoryTarget, Hold, HoldEnd, HoldLength, Item, Lease, LeasePhase, LedgerContent,
    MirrorAddress, NamedDiscard, Purge, Record, Revocation, RouteEndpoints, RouteKeys, Snapshot,
    TagEntry, VersionVector,
};
pub use stream::ReplayError;
pub use tag_changes::{TagChange, TagChanges, TagWarning};
