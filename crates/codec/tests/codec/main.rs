//! The crate through its public API. Tests that count for the whole process are programs of their own.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test that cannot go on says so")]
mod compat;
mod compat_delivery;
mod compat_system;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod examples;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod fingerprints;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod growth;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod hostile;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod kit;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod roundtrip;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
#[path = "../samples/mod.rs"]
mod samples;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod terms;
#[cfg(all(feature = "unaligned", feature = "zstd"))]
mod validation;
mod websocket;
