//! Files, sockets and memory on Windows. The items are documented in `unix`.
#![allow(clippy::unnecessary_wraps, reason = "the signatures are those of `unix`")]
pub(crate) mod file;
pub(crate) mod joined;
pub(crate) mod memory;
pub(crate) mod socket;
