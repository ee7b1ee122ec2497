//! All unsafe code of the crate, and all code that differs between systems.
//!
//! `unix` and `windows` have the same modules for files, sockets and memory. `linux` has the calls that only Linux offers, and `fallback`
//! replaces them elsewhere. `--cfg straightway_fallback` chooses `fallback` on Linux too, so that its tests can run there.
pub(crate) mod arena;
#[cfg(target_arch = "x86_64")]
pub(crate) mod crc;
#[cfg(any(not(target_os = "linux"), straightway_fallback))]
mod fallback;
pub(crate) mod identity;
#[cfg(all(target_os = "linux", not(straightway_fallback)))]
mod linux;
pub(crate) mod mapping;
#[cfg(all(target_os = "linux", not(straightway_fallback)))]
pub(crate) mod splice;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;
pub(crate) mod zeroed;

#[cfg(any(not(target_os = "linux"), straightway_fallback))]
pub(crate) use fallback::{
    ballast, huge_pages, page_cache, page_map, residency, ring, schedule, send, splice,
};
#[cfg(all(target_os = "linux", not(straightway_fallback)))]
pub(crate) use linux::{
    ballast, huge_pages, page_cache, page_map, residency, ring, schedule, send,
};
#[cfg(unix)]
pub(crate) use unix::{file, joined, memory, socket};
#[cfg(windows)]
pub(crate) use windows::{file, joined, memory, socket};
