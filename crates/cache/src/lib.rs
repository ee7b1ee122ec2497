#![doc = include_str!("../README.md")]
//!
//! # An artifact server
//!
//! The program `examples/artifact_server.rs`:
//!
//! ```
#![doc = include_str!("../examples/artifact_server.rs")]
//! ```
//!
//! # How it works
//!
//! An object is written once, with `O_DIRECT`, and never changes its place while it is read. [`RawDiskCache::open`]
//! returns an [`Object`], which pins the object until its last clone is dropped. [`Object::slices`] borrows the bytes
//! from a mapping of the file, and [`RawDiskCache::send_object`] sends them to a socket without bringing them into user
//! space.
//!
//! *Knows:* files, block devices, io_uring. *Does not know:* HTTP, sockets other than as file descriptors, clusters.
#![deny(unsafe_code)]

mod cache;
mod check;
mod clock;
pub mod compat;
mod config;
mod device;
mod disks;
mod durable;
mod engine;
mod error;
mod evict;
mod format;
mod frames;
mod info;
mod io;
mod keys;
mod list;
mod locked_files;
mod logged;
mod memory;
mod meta;
mod observe;
mod open;
mod priority;
mod program;
mod purge;
mod queue;
mod read;
mod scope;
mod segment;
mod state;
mod stats;
mod sync;
#[allow(unsafe_code, reason = "mapping and system calls; each block is argued")]
mod sys;
mod table;
#[cfg(test)]
#[cfg(not(loom))]
mod tests;
mod threads;
mod write;
mod zero_copy;

pub use cache::RawDiskCache;
pub use cache::memory::MemoryStats;
#[doc(hidden)]
pub use cache::retain::RetainPredicate;
#[doc(hidden)]
pub use cache::send::SendOutcome;
#[doc(hidden)]
pub use check::fsck::fsck_with_keeps;
pub use check::fsck::{FsckDamage, FsckProgress, FsckReport, fsck};
pub use check::presence::Presence;
#[doc(hidden)]
pub use check::read_back::ReadBack;
pub use clock::{Clock, ManualClock, SystemClock};
pub use config::CacheBuilder;
pub use device::watch::{DiskWait, DiskWatch};
#[doc(hidden)]
pub use disks::{CacheRevision, DiskPolicy, DiskRankFn, DiskReport, DiskWalk, Disks, MAX_DISKS};
pub use error::CacheError;
pub use evict::policy;
#[doc(hidden)]
pub use format::keep::{Keep, KeepStem};
#[doc(hidden)]
pub use frames::buffer::BodyBuffer;
pub use info::{CacheInfo, SegmentInfo, SegmentKind};
pub use io::IoMode;
pub use list::iter::ObjectIter;
pub use meta::{MAX_KEY_BYTES, ObjectMeta, Version};
pub use observe::{Observer, Removal};
pub use priority::{run_promptly, use_long_time_slice};
pub use program::{limit_huge_pages, lock_program};
pub use purge::Purged;
pub use read::follow::{Following, PinnedParts};
pub use read::{Known, Object, Slices};
pub use scope::Purge;
#[doc(hidden)]
pub use state::keeps::KeepSummary;
pub use stats::{CacheStats, ZeroCopyStats};
#[cfg(unix)]
#[doc(hidden)]
pub use sys::socket::unacknowledged_bytes;
#[doc(hidden)]
pub use write::object::BodyBufferAllocator;
pub use write::object::{Expect, ObjectWriter, StoreOptions, Stored};
pub use zero_copy::{FileRange, ReadPath, ZeroCopyConfig, ZeroCopyManager};
