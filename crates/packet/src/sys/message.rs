//! The messages of a batch.
use std::net::SocketAddr;

/// One message to send. If `segment` is set, the kernel splits it into datagrams of that length.
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux sends batches"))]
pub(crate) struct OutgoingMessage<'a, P> {
    pub(crate) to: &'a SocketAddr,
    pub(crate) packets: &'a [P],
    /// The segment size for segmentation offload (GSO). Only the last packet may be shorter. `None` for a single packet.
    pub(crate) segment: Option<u16>,
}

/// Source, length and flags of one received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IncomingMessage {
    /// The sender. `None` if its address is not an IP address.
    pub(crate) from: Option<SocketAddr>,
    pub(crate) len: usize,
    /// Whether the message was longer than the buffer.
    pub(crate) truncated: bool,
    /// The length of each datagram, if the kernel coalesced several into this message (GRO). The last datagram may be shorter.
    pub(crate) segment: Option<usize>,
    /// True if the ancillary data was truncated (`MSG_CTRUNC`), so that `segment` and `dropped` may be missing.
    pub(crate) control_truncated: bool,
    /// The total number of datagrams that the socket has dropped, if the kernel reported it (`SO_RXQ_OVFL`).
    pub(crate) dropped: Option<u32>,
}

/// Why the system refused to send a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendRefusal {
    /// Segmentation offload (GSO) failed for this message. If `by_length` is true, offload may still work for shorter packets.
    #[cfg_attr(windows, expect(dead_code, reason = "no message is joined on Windows"))]
    Joining { by_length: bool },
    /// The socket itself has failed.
    Socket,
    /// Only this packet cannot be sent.
    Packet,
}
