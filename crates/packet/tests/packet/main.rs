//! The crate through its public API. Tests that count for the whole process are programs of their own.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test that cannot go on says so")]
mod batch;
mod compat;
mod examples;
mod fragments;
mod hostile_fragments;
mod namespaces;
#[cfg(target_os = "linux")]
#[path = "../netns/mod.rs"]
mod netns;
mod overlay;
mod packets;
mod pcap;
mod pcapng;
mod pieces;
mod sinks;
mod xdp;
