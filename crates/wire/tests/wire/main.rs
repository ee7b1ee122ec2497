//! The crate through its public API. Tests that count for the whole process are programs of their own.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test that cannot go on says so")]
mod between_chunks;
mod compat;
mod frames;
mod golden;
mod handler;
mod hostile;
mod io;
#[path = "../messages/mod.rs"]
mod messages;
#[path = "../nodes/mod.rs"]
mod nodes;
mod raft_arbitrary;
mod raft_codec;
mod raft_honest;
mod raft_hostile;
#[path = "../samples/mod.rs"]
mod samples;
