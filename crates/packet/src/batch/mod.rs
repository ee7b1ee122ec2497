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

/// Selects the kernel's UDP batching and offload features to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Offload {
    /// Uses batched system calls and segmentation offload (GSO and GRO) where available. The sender remembers the destinations for which
    /// GSO fails.
    #[default]
    Auto,
    /// Uses batched system calls (`sendmmsg` and `recvmmsg`), but no segmentation offload.
    NoSegmentation,
    /// Uses one system call per datagram, which works on every platform.
    Portable,
}

/// Maximum UDP payload size over IPv4, in bytes.
pub const MAX_PAYLOAD: usize = 65_507;
