//! The lock files of npm, pnpm and Yarn.
mod entry;
mod optional;
mod package_lock;
mod pnpm;
#[cfg(test)]
mod tests;
mod yarn;

use crate::preset::locks::reader::LockReader;

pub(super) const READERS: &[LockReader] = &[package_lock::READER, pnpm::READER, yarn::READER];
