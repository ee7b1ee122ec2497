//! [`Disks`]: several caches that act as one.
//!
//! Two rules keep an older version of a key from coming back:
//!
//! 1. **A key changes only on the disk that has it** (`one_key.rs`), so that disk's journal orders all its versions. Only a key that no
//!    disk has is placed, by its rank. A further disk therefore moves nothing and hides nothing.
//! 2. **No change is made without a disk before the others have recorded that it has left** (`roster.rs`, `membership.rs`). It is
//!    emptied if it returns.
mod all_keys;
mod failure;
mod keeps;
mod membership;
mod one_key;
mod purges;
mod roster;
mod send;
mod set;
mod sums;
#[cfg(test)]
#[cfg(not(loom))]
mod tests;
mod walk;

pub use set::{Disks, MAX_DISKS, Rank};
pub use sums::DiskReport;
pub use walk::DiskWalk;
