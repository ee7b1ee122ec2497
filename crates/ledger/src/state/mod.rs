//! What a ledger stores.
mod content;
mod facts;
mod item;
mod lease;
mod mirror;
mod position;
mod tag;

pub use content::{Content, Snapshot};
pub(crate) use facts::{Facts, Sides};
pub use item::{File, FileRole, Hold, HoldEnd, Item, Record};
pub(crate) use lease::Lease;
pub use mirror::Address;
pub(crate) use position::ChangeId;
pub use position::Position;
pub use tag::TagEntry;
pub(crate) use tag::TagHistory;
