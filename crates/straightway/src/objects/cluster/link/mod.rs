//! The [`ClusterLink`](straightway_artifacts::cluster::ClusterLink) of a real member: Raft for the log, and QUIC for the calls.
//!
//! | file | job |
//! |---|---|
//! | `member.rs` | [`RaftLink`] |
//! | `records.rs` | each record is an object of the cluster, under a key that no client can name |
//! | `calls.rs` | the encoding of calls and answers, on both sides |
//! | `parts.rs` | answers that are longer than one message |
mod calls;
mod member;
mod parts;
mod records;

pub(super) use calls::{CallServer, to_call_error};
pub(crate) use member::RaftLink;
