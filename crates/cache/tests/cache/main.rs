//! The crate through its public API. Tests that count for the whole process are programs of their own.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test that cannot go on says so")]
#[allow(dead_code, reason = "the example's own entry point is not used here")]
#[path = "../../examples/artifact_server.rs"]
mod artifact_server;
mod compat;
mod copies;
mod damage;
mod discard;
mod dropped_pages;
mod every_system;
mod eviction;
mod get_or_fetch;
mod held;
mod in_frames;
mod later_damage;
mod lost_journal;
mod model;
mod opening;
mod parts;
mod pins;
mod places;
mod purge;
mod send_object;
mod sending;
mod sorted_keys;
#[path = "../support/mod.rs"]
mod support;
#[cfg(unix)]
mod twins;
mod unfinished;
mod zero_copy;
