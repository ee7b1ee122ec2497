//! Transfers objects and snapshots between members, outside the Raft log. Each transfer uses a separate QUIC stream for bulk data.
//!
//! A chunk is sent from a pooled buffer that the store has filled, by reference into QUIC's packets, which are encrypted. The receiver
//! gathers it once, into a pooled buffer that is passed to the store unchanged. Every chunk is checked when it arrives, and the whole body
//! at its end. Nothing counts as stored before that.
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
