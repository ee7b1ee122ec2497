#![doc = include_str!("../README.md")]
//!
//! # A proxy that shares buffers
//!
//! The program `examples/proxy.rs`:
//!
//! ```
#![doc = include_str!("../examples/proxy.rs")]
//! ```
//!
//! # How it works
//!
//! ```text
//!                 +--share--> SharedPacket (many readers) --into_bytes--> Bytes
//!                 |             |   ^ try_into_mut: the last reader
//! BufferPool --acquire--> PooledBuffer (one writer) --freeze--> Bytes
//!    ^                          |
//!    +-------- drop, of the last one, on any thread --------
//! ```
//! [`BufferPool`] takes any size classes. [`LargeBufferPool`] is the same pool with three page-aligned tiers, and
//! [`MemoryPool`] returns buffers of exact sizes with a cursor ([`ZeroCopyBuffer`]). The crate also has [`packet`] (a
//! pool for each thread, for `BytesMut` of 256, 512 and 1500 bytes), [`Arena`] (a batch of packets in one buffer),
//! [`AppendBuffer`] (read while it is being filled), [`StackBuffer`], [`MappedBuffer`] (huge pages), and the only
//! function that copies bytes on a data path, which counts them ([`copy_counted`]).
//!
//! *Knows:* memory. *Does not know:* files, sockets, threads' names.
#![deny(unsafe_code)]
#![cfg_attr(loom, allow(dead_code, reason = "no caches per thread and no waiting under loom"))]

mod append;
mod arena;
mod class;
pub mod compat;
mod config;
mod copy;
mod cursor;
mod error;
mod exact;
#[cfg(not(loom))]
mod local;
mod mapped;
#[cfg(all(test, loom))]
#[expect(clippy::expect_used, reason = "a failed model must panic")]
mod models;
pub mod packet;
mod pool;
mod pooled;
#[allow(unsafe_code, reason = "memory and its counts; each block is argued")]
mod raw;
mod shared;
mod stack;
mod stats;
mod store;
mod sync;
mod sys;
mod tiered;
#[cfg(not(loom))]
mod waiting;
mod watch;
mod write;

pub use append::AppendBuffer;
pub use arena::{Arena, ArenaBatch};
pub use compat::MemoryPoolStats;
pub use config::{Exhaustion, PoolConfig};
pub use copy::{CopyStats, Reason, copied, copy_counted, count_copied};
pub use cursor::ZeroCopyBuffer;
pub use error::BufferError;
pub use exact::MemoryPool;
pub use mapped::{Backing, HugePages, MappedBuffer};
pub use pool::BufferPool;
pub use pooled::PooledBuffer;
pub use shared::SharedPacket;
pub use stack::StackBuffer;
pub use stats::PoolStats;
pub use tiered::{BufferTier, LargeBufferPool};
pub use watch::LeakReport;
