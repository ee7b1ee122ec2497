//! The lock files of pixi and conda-lock, and conda's explicit lists.
mod conda_lock;
mod entry;
mod explicit;
mod pixi;
mod platforms;

use crate::preset::locks::reader::LockReader;

pub(super) const READERS: &[LockReader] = &[pixi::READER, conda_lock::READER, explicit::READER];
