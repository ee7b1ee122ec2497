//! The lock files of pip, uv and Poetry.
mod names;
mod pip_options;
mod poetry;
mod pylock;
mod requirements;
#[cfg(test)]
mod tests;
mod uv;
pub(super) mod wheels;

pub(crate) use self::names::{index_of_file, version_of};
use crate::preset::locks::reader::LockReader;

/// Poetry's reader comes after that of `pylock.toml`, because both formats have the key `lock-version`.
pub(super) const READERS: &[LockReader] =
    &[requirements::READER, uv::READER, pylock::READER, poetry::READER];
