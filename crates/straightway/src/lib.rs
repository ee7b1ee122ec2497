//! Straightway: an HTTP cache for large objects.
//!
//! This library implements the `straightway` program and re-exports its crates, including [`cache`], [`packet`] and [`buffer`].
//! [`node::run`] runs a node from validated settings. Use [`node::Node`] to embed a node in another program.
//!
//! Modules depend only on the layers to their right: [`cli`] → [`node`], [`client`], [`mod@bench`], [`probe`] → [`mod@server`], [`admin`] →
//! [`mod@http`] → [`state`] → `objects` → `storage`, [`feed`] → `validators`, [`counters`], [`config`].
#![forbid(unsafe_code)]
// Incremental builds need a higher limit to prove that the deeply nested request future is `Send`.
#![recursion_limit = "256"]

mod access_log;
pub mod admin;
mod artifacts;
mod auth;
pub mod bench;
mod certificate;
pub mod cli;
pub mod client;
mod client_script;
pub mod config;
pub mod counters;
mod crypto;
mod deliveries;
pub mod feed;
pub mod http;
mod mirror_list;
pub mod node;
mod objects;
pub mod probe;
mod public_address;
mod rates;
mod served;
pub mod server;
mod shown;
pub mod state;
mod storage;
mod suggestion;
mod sys;
mod top;
mod transfer_threads;
mod validators;
mod warm;

use straightway_proxy::{boxed, clock, media_type};

pub use straightway_buffer as buffer;
pub use straightway_cache as cache;
pub use straightway_cluster as cluster;
pub use straightway_codec as codec;
pub use straightway_packet as packet;
pub use straightway_wire as wire;
