//! Transfers objects and snapshots between members, outside the Raft log. Each transfer uses a separate QUIC stream for bulk data.
//!
//! The sender's store reads each chunk into a pooled buffer, which QUIC takes by reference and encrypts into packets. The receiver
//! reassembles the chunk with one copy, into a pooled buffer that goes to its store unchanged. Every chunk is verified on arrival, and the
//! whole body at its end. Only then does the body count as stored.
mod client;
mod parts;
mod server;
mod sources;
mod stream;
mod talk;

pub use client::{Pull, Transfers};
pub(crate) use server::UnloggedSource;
pub use server::{AttributeSource, OpenSnapshot, SnapshotStore, TransferServer, TransferStats};
pub use sources::{ChunkSource, ReaderSource, StoredSource};

/// A snapshot's position in the Raft log, and its length.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct SnapshotMark {
    /// The last entry that the snapshot includes.
    pub index: u64,
    /// The term of the snapshot's last entry.
    pub term: u64,
    /// The snapshot's length in bytes, if it is known.
    pub len: Option<u64>,
}
