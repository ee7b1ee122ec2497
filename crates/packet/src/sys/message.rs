//! The messages of a batch.
use std::net::SocketAddr;

/// One message to send. If `segment` is set, the kernel splits it into datagrams of that length.
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux sends batches"))]
pub(crate) struct OutgoingMessage<'a, P> {
    pub(crate) to: &'a SocketAddr,
    pub(crate) packets: &'a [P],
    /// Length of each packet but the last.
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
    /// Length of each of the message's datagrams but the last, if the kernel put several together.
    pub(crate) segment: Option<usize>,
    /// There was no room for all control messages, so `segment` and `dropped` may be missing.
    pub(crate) control_truncated: bool,
    /// Datagrams that the socket has dropped since it was made, if the kernel said so.
    pub(crate) dropped: Option<u32>,
}

/// Why the system refused to send a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendRefusal {
    /// The route refuses segmentation offload for this message. If `by_length` is set, it may still
    /// accept it for shorter packets.
    #[cfg_attr(windows, expect(dead_code, reason = "no message is joined on Windows"))]
    Joining { by_length: bool },
    /// The socket itself has failed.
    Socket,
    /// Only this packet cannot be sent.
    Packet,
}
