#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! The crate does not depend on the cache. The program provides an [`ObjectStore`].
//!
//! The log and the catalogue need rkyv's `unaligned` feature. Cargo unifies features across crates, so depending on this crate also changes
//! the layout of the program's other rkyv archives.
#![forbid(unsafe_code)]

pub mod catalogue;
pub mod consensus;
pub mod error;
pub mod ids;
pub mod lease;
pub mod log;
pub mod memory;
pub mod mesh;
pub mod net;
pub mod node;
mod sha256;
pub mod store;
mod sys;
#[doc(hidden)]
pub mod timer;
pub mod transfer;

#[doc(hidden)]
pub use consensus as core;
pub use error::ClusterError;
pub use ids::{ClusterId, NodeKey, ObjectId, RaftId, StorageId};
pub use net::{JoinRole, Ticket};
pub use node::{
    Arriving, Cluster, ClusterConfig, Consistency, Fetched, LeaseStatus, MemberStatus, Metrics,
    NewObject, Observer, PeerMetrics, PutOutcome, Start, Status,
};
pub use store::{
    BoxFuture, MAX_ATTRIBUTES_BYTES, ObjectInfo, ObjectReader, ObjectSink, ObjectStore, StoreError,
};
pub use straightway_arrival::{Copying, Written};
