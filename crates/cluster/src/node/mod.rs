//! A member of a cluster.
//!
//! [`Cluster`] (`cluster.rs`) is the public interface. It passes each call to the part that does the work:
//!
//! | folder | job |
//! |---|---|
//! | `discovery/` | finds the peers by DNS names, and founds or joins their cluster |
//! | `lifecycle/` | starts and stops a member, and runs its background tasks |
//! | `objects/` | stores, finds, copies, repairs and removes objects |
//! | `membership/` | admits, promotes and removes members |
//! | `agreement/` | asks the leader: changes of the log, linearizable reads, leases, snapshots |
//! | `peers/` | reaches the other members |
//! | `threads/` | runs Raft, writes the log, applies entries |
//! | `report/` | status and metrics |
//!
//! A folder imports only from the folders below it in this table. `answers.rs` handles RPCs from other members.
mod agreement;
mod answers;
mod clock;
mod cluster;
mod config;
mod discovery;
mod later;
mod lifecycle;
mod membership;
mod objects;
mod observer;
mod peers;
mod report;
mod threads;

pub use cluster::Cluster;
pub use config::{ClusterConfig, Start};
#[doc(hidden)]
pub use discovery::{
    names::{PeerList, PeerName},
    start::PeerDiscovery,
};
pub use objects::fetch::{Arriving, Fetched};
pub use objects::put::PutOutcome;
pub use objects::read::Consistency;
pub use objects::unannounced::NewObject;
#[doc(hidden)]
pub use objects::weighted::weighted_rank;
pub use observer::Observer;
pub use report::metrics::{Metrics, PeerMetrics};
pub use report::status::{LeaseStatus, MemberStatus, Status};
