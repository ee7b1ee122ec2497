//! Operations that need the leader: changes in the log, linearizable reads, confirmed purges, serve leases and snapshots.
//!
//! `leader` sends such requests to the leader until they are answered. `lease_renewal` keeps this member's serve lease. `snapshots` fetches
//! a snapshot that the leader offers, and sends this member's own.
pub(crate) mod leader;
pub(crate) mod lease_renewal;
pub(crate) mod snapshots;
