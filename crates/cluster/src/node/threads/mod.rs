//! The three threads of a member, the queues between them, and the state that they share with the rest of the member.
//!
//! Raft's thread (`driver`) takes messages and proposals from `inbox` and passes entries on. The log's thread (`log_writer`) writes them
//! to the disk, and the applying thread (`applier`) applies the committed ones to the catalogue. `wake` wakes Raft's thread, `installing`
//! makes the installation of a snapshot safe against crashes, and `handles` starts the threads.
//!
//! The other modules hold shared state. `progress` has the leader and the log indices, and `pending` has this node's unapplied commands.
//! `lease` has the lease for serving reads locally, and `run_state` records whether the member has stopped.
pub(crate) mod applier;
pub(crate) mod driver;
pub(crate) mod handles;
pub(crate) mod inbox;
pub(crate) mod installing;
pub(crate) mod lease;
pub(crate) mod log_writer;
pub(crate) mod pending;
pub(crate) mod progress;
pub(crate) mod run_state;
pub(crate) mod wake;
