//! Files, sockets and memory on Linux, macOS and other Unix systems.
pub(crate) mod file;
pub(crate) mod joined;
pub(crate) mod memory;
pub(crate) mod socket;
