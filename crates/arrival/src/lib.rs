#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! ```text
//!   Upstream --> fill --> Sink                   the server that has the body; the store that is to have it
//!                 |
//!                 +--> Arrival --> Reader, Reader, ...
//! ```
//! [`fill()`] downloads the body as fast as the upstream and the store allow. Readers can join or leave at any time, and each reads at its
//! own pace. The newest bytes are shared in memory, and older bytes are read from the store ([`Written`]). An upstream that loses its
//! connection resumes where it stopped. A reader must not treat the body as complete until it gets [`Next::End`].
//!
//! This crate does not know where bodies come from, and uses no files, sockets or clocks.
mod arrival;
mod fill;
mod hashing;

pub use arrival::{Arrival, Copying, MemoryRetentionGuard, Next, Publisher, Reader, Written};
pub use fill::{Sink, Unfilled, Upstream, fill};
#[doc(hidden)]
pub use hashing::BackgroundHasher;
