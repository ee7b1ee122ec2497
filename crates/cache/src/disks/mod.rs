//! [`Disks`]: several caches that act as one.
//!
//! Two rules keep an older version of a key from coming back:
//!
//! 1. **A key changes only on the disk that has it** (`one_key.rs`), so that disk's journal orders all its versions. Only a key that no
//!    disk has is placed, by its rank. A further disk therefore moves nothing and hides nothing.
//! 2. **No change is made without a disk before the others have recorded that it has left** (`roster.rs`, `membership.rs`). If it
//!    returns, it loses all but what the keeps vouch for (`verdict.rs`, `returning.rs`).
//!
//! The headers of a large response have a backup copy (a *spare*) on the next disk in the key's placement order. The spare is removed
//! durably before the key changes and is recreated afterwards, so no crash leaves two versions. Purges of many objects go to all disks
//! (`all_keys.rs`), and every disk stores all `Keep` records.
mod all_keys;
mod charges;
mod failure;
mod folders;
mod found;
mod keeps;
mod membership;
mod one_key;
mod opening;
mod policy;
mod purges;
mod returning;
mod roster;
mod send;
mod set;
mod sums;
#[cfg(test)]
#[cfg(not(loom))]
mod tests;
mod verdict;
mod walk;

pub use policy::DiskPolicy;
pub use set::{CacheRevision, DiskRankFn, Disks, MAX_DISKS};
pub use sums::DiskReport;
pub use walk::DiskWalk;
