#![doc = include_str!("../README.md")]
//!
//! The large entry points are non-generic, are never inlined and return boxed futures, so that they are compiled in this crate. That
//! shortens the binary's build, because an `async fn` or a generic function is compiled in the calling crate, along with everything it
//! awaits.
#![forbid(unsafe_code)]
// Incremental builds need a higher limit, because they prove in a single pass that a request's deeply nested future is `Send`.
#![recursion_limit = "256"]

pub mod bundle;
pub mod catalogue;
mod client;
pub mod cluster;
pub mod commands;
mod error;
mod fault;
pub mod history;
pub mod hub;
mod image;
pub mod inventory;
pub mod keep;
mod ledger;
pub mod lock;
mod package;
mod placement;
mod proxy_slot;
pub mod search;
mod service;
mod storage;
pub mod stored;
mod units;
pub mod warm;

pub use error::KeepError;
pub use fault::KeepFault;
pub use ledger::{
    DAMAGED_LEDGER, MemberFolder, Requester, SiteLedger, UnexpectedLedger, disk_policy,
};
pub use ledger::{LOST_LEDGER_ADVICE, fsck};
pub use service::{Artifacts, LocalMember};
pub use storage::KeepStorage;
pub use straightway_ledger::TagChanges;
pub use units::human_bytes;
