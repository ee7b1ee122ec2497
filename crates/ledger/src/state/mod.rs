//! What a ledger stores.
mod content;
mod discard;
mod facts;
mod file;
mod history;
mod item;
mod lease;
mod mirror;
mod position;
mod tag;

pub use content::{LedgerContent, Snapshot};
pub(crate) use discard::stems_of;
pub use discard::{Discard, NamedDiscard, Purge, Revocation};
pub(crate) use facts::{MergeSides, OrSet};
pub use file::{File, FileParts, FileRole};
pub use history::{History, HistoryAction, HistoryEntry, HistoryItem, HistoryTarget, HoldLength};
pub use item::{ChangeTime, Hold, HoldEnd, Item, Record};
pub use lease::{Lease, LeasePhase};
pub(crate) use mirror::route_keys;
pub use mirror::{MirrorAddress, RouteEndpoints, RouteKeys};
pub(crate) use position::ChangeId;
pub use position::VersionVector;
pub use tag::TagEntry;
pub(crate) use tag::TagHistory;
