#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! ```text
//!   Upstream --> fill --> Sink                   the server that has the body; the store that is to have it
//!                 |
//!                 +--> Arrival --> Reader, Reader, ...
//! ```
//! [`fill()`] takes the body in at the pace of the upstream and of the store. Readers come and go, each at its own
//! pace: the newest bytes are in memory and shared by reference, earlier ones are read from the store ([`Written`]). An
//! upstream that loses its connection continues where it stopped. Only [`Next::End`] says that a body is whole.
//!
//! *Does not know:* where bodies come from, files, sockets, clocks.
mod arrival;
mod fill;
mod hashing;

pub use arrival::{Arrival, Copying, KeptBytes, Next, Publisher, Reader, Written};
pub use fill::{Sink, Unfilled, Upstream, fill};
#[doc(hidden)]
pub use hashing::BackgroundHasher;
