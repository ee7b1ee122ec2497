#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
// An incremental build proves in one go that the deeply nested future of a request is `Send`.
#![recursion_limit = "256"]

pub mod bundle;
pub mod cluster;
pub mod commands;
pub mod inventory;
pub mod keep;
pub mod lock;
mod service;
mod units;
pub mod warm;

pub use service::{Artifacts, LocalMember};
pub use units::human_bytes;
