//! All unsafe code of the crate: the mapping, and the system calls and instructions that no safe crate wraps.
pub(crate) mod arena;
pub(crate) mod ballast;
#[cfg(target_arch = "x86_64")]
pub(crate) mod crc;
#[cfg(target_os = "linux")]
pub(crate) mod huge_pages;
#[cfg(unix)]
pub(crate) mod joined;
pub(crate) mod mapping;
pub(crate) mod page_map;
pub(crate) mod residency;
#[cfg(target_os = "linux")]
pub(crate) mod ring;
#[cfg(target_os = "linux")]
pub(crate) mod schedule;
#[cfg(any(target_os = "macos", target_os = "freebsd"))]
pub(crate) mod sendfile;
#[cfg(target_os = "linux")]
pub(crate) mod splice;
pub(crate) mod zeroed;
