//! Sends and receives many datagrams with few system calls on Linux, and one by one on other systems.
//!
//! ```text
//! push ──> queue ──group──> one message per destination and length ──sendmmsg──> the kernel cuts it (UDP_SEGMENT)
//!                  the route refuses that: the same packets, one message each
//! recvmmsg ──> pooled buffers, several datagrams in one (UDP_GRO) ──split──> datagrams, borrowed or shared
//! ```
//! Every wait has a timeout, and every dropped datagram is reported.
mod group;
mod mtu;
mod pacer;
mod portable;
mod receive;
mod send;

pub use mtu::never_fragment;
pub use pacer::Pacer;
pub use receive::{BatchReceiver, Datagram, ReceiveOptions, ReceiveStats};
pub use send::{BatchSender, Refused, SendOptions, SendStats, Sent};

/// Which features of the kernel are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Offload {
    /// Every feature that the kernel has. A route that refuses segmentation is remembered.
    #[default]
    Auto,
    /// Batches with one call, but without segmentation by the kernel.
    NoSegmentation,
    /// One call for each datagram, as on systems without batches.
    Portable,
}

/// The longest payload of a UDP datagram over IPv4.
pub const MAX_PAYLOAD: usize = 65_507;
