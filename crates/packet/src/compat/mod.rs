//! The messages, builders and batches, for code that passes packets as vectors. The rest of the crate avoids those allocations.
//!
//! Most are the crate's own items. The others are alternative forms that the rest of the crate does not need: a vector for each field
//! of a message, answers that hold their bytes in any of several forms, and received datagrams in a vector. The pools are in
//! [`straightway_buffer::compat`].
//!
//! ```
//! use straightway_packet::compat::{Control, Heartbeat, MacAddr, Message, PacketType, ReplyType};
//!
//! let [from, to] = [MacAddr([2; 6]), MacAddr([4; 6])];
//! let heartbeat = Heartbeat { duration_ms: 1000, id: 7, hops: 0, source: from };
//! let message = Message::new(from, to, PacketType::Control(Control::Heartbeat(heartbeat)));
//! let nested: Vec<Vec<u8>> = (&message).into();
//! let flat: Vec<u8> = (&message).into();
//! assert_eq!(nested.concat(), flat);
//! assert_eq!(ReplyType::WireFlat(flat).len(), 46);
//! ```
mod nested;
mod parts;
mod received;

pub use received::ReceivedPacket;
pub use straightway_buffer::compat::buffer_pool;

pub use crate::addr::MacAddr;
pub use crate::batch::{BatchReceiver, BatchSender};
pub use crate::build::{TcpPacketBuilder, UdpPacketBuilder};
pub use crate::overlay::{
    Control, Data, Heartbeat, HeartbeatReply, Message, PacketType, ReplyType, ToDownstream,
    ToUpstream,
};
