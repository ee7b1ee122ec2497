//! The storage device: a file or block device behind the trait [`Device`].
#[cfg(test)]
pub(crate) mod faulty;
pub(crate) mod file;
mod now;
pub(crate) mod size;
pub(crate) mod verified;
pub(crate) mod watch;
mod writers;

pub(crate) use file::{CacheFile, Device};
