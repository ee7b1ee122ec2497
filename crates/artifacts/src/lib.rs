#![doc = include_str!("../README.md")]
//!
//! An `async fn` or a generic function is compiled in the crate that uses it, with all that it awaits. So the large entry points return
//! boxed futures from non-generic functions that are never inlined. They are then compiled here, which shortens the program's build.
#![forbid(unsafe_code)]
// An incremental build proves in one go that the deeply nested future of a request is `Send`.
#![recursion_limit = "256"]

pub mod bundle;
pub mod cluster;
pub mod commands;
mod error;
pub mod history;
pub mod inventory;
pub mod keep;
mod ledger;
pub mod lock;
mod needs;
mod placement;
mod service;
mod storage;
mod units;
pub mod warm;

pub use error::KeepError;
pub use ledger::{DAMAGED_LEDGER, MemberFolder, Requester, SiteLedger, spared_on_disk};
pub use service::{Artifacts, LocalMember};
pub use storage::KeepStorage;
pub use units::human_bytes;
