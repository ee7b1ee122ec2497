//! The code that differs between Linux and other Unix systems.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
mod fallback;
#[cfg(any(target_os = "linux", target_os = "android"))]
mod linux;

#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) use fallback::*;
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) use linux::*;
