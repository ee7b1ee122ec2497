//! The network between members: node identity, the join protocol, and three connections (lanes) to each peer.
//!
//! Every node dials the connections on which it sends. There are three QUIC connections to each peer, one for each [`Lane`], so that
//! heartbeats never wait behind entries, nor entries behind objects. On the control and append lanes, one stream lasts as long as the
//! connection and carries frames, beginning with a hello. On the bulk lane, each transfer has a stream of its own.
//!
//! All queues are bounded. An outgoing message that does not fit is dropped, counted and reported ([`Inbound::Unreachable`]). If messages
//! arrive faster than the node handles them, backpressure slows the sender.
mod accept;
mod backoff;
pub mod close;
mod config;
mod dispatch;
mod encoder;
mod endpoint;
mod gate;
pub(crate) mod greeting;
pub(crate) mod half_open;
mod handlers;
pub mod identity;
mod inbound;
pub mod join;
mod join_service;
mod lane;
mod limits;
pub(crate) mod members;
mod network;
mod peer;
mod pump;
mod queue;
pub(crate) mod refusals;
mod refused;
mod rpc;
pub(crate) mod silence;
mod state;
pub mod ticket;

pub use close::CloseCode;
pub use config::{LocalNode, NetConfig};
pub use gate::Rate;
#[doc(hidden)]
pub use greeting::ClusterSecret;
pub use handlers::{BulkHandler, Handlers, Service};
pub use identity::{Identity, NodeRecord, random_bytes};
pub use join::join;
pub use join_service::{JoinAnswer, JoinRefusal, JoinRequest, JoinService, Joiner, TicketGrant};
pub use lane::LaneStats;
pub use limits::NetLimits;
pub use members::MemberAddress;
pub(crate) use network::AppendLanes;
pub use network::{NetStats, Network};
pub use peer::{PeerStats, TransferSort};
pub use queue::QueueLimits;
pub use refusals::Refusal;
pub use rpc::MAX_CALL_BYTES;
pub use state::{Held, Inbound};
pub use straightway_wire::Compression;
pub use straightway_wire::raft::Lane;
pub use ticket::{JoinRole, Ticket, TicketError, TicketId, TicketMember, TicketSecret};
