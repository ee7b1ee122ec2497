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
    CapacityOffer, Fingerprint, KeepCapacity, KeepLoss, LastCheck, LedgerStatus, LedgerSyncState,
    LedgerTransfer, MemberAnswer, MemberCall, ReadBackCursor, ReadBackReport, ReplicaObjectStream,
    ReplicaShortage, ReplicationPassReport, StemReplicaReport,
};
pub use link::{
    CallError, ClusterLink, KeeperChoice, LegacyRecordContent, LegacyRecordEntry, LogError,
    ReplicationSettings,
};
pub(crate) use link::{MEMBER_CALL_TIMEOUT, try_call};
pub(crate) use majority::MajorityMonitor;
