//! The one interface to the other members of a cluster.
//!
//! | file | job |
//! |---|---|
//! | `link.rs` | [`ClusterLink`]: who the members are, the log that they agree on, and the way to call one |
//! | `call.rs` | [`MemberCall`] and [`MemberAnswer`]: all that one member asks of another |
//! | `majority.rs` | notices that this member cannot reach a majority |
//!
//! The binary implements `ClusterLink` with Raft and QUIC, and the seeded simulator in `tests/site` implements it with an in-memory log.
//! Both deliver incoming log entries and calls to a [`LocalMember`](crate::LocalMember).
mod call;
mod link;
mod majority;

pub use call::{
    Fingerprint, KeepCapacity, KeepLoss, LastCheck, LedgerStatus, LedgerTransfer, MemberAnswer,
    MemberCall, MemberOffer, PassReport, ReadBackCursor, ReadBackReport, ReplicaObjectStream,
    ReplicaShortage, Standing, StemHolding,
};
pub(crate) use link::{ANSWER_TIMEOUT, ask};
pub use link::{
    CallError, ClusterLink, KeeperChoice, LogError, NewLogRecord, RecordEntry, ReplicationSettings,
};
pub(crate) use majority::MajorityWatch;
