//! Received datagrams as values that the caller keeps.
use std::net::SocketAddr;
use std::time::Duration;

use straightway_buffer::SharedPacket;

use crate::batch::BatchReceiver;
use crate::error::PacketError;

/// A datagram from [`BatchReceiver::recv_batch`]. Clones share its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReceivedPacket {
    /// The datagram's payload, in the buffer that it was received into. The buffer returns to the
    /// receiver's pool when its last packet is dropped.
    pub data: SharedPacket,
    /// The sender's address.
    pub from: SocketAddr,
    /// Whether the datagram was longer than the buffer, so that its end is lost.
    pub truncated: bool,
}

impl BatchReceiver {
    /// Waits up to `at_most` for datagrams, and returns one batch in arrival order, or an empty vector on timeout. No payload is copied,
    /// and once the buffer pool is warm, only the vector is allocated. [`Self::receive`] and [`Self::share`] avoid that allocation too.
    ///
    /// # Errors
    /// [`PacketError::Io`], and [`PacketError::Buffer`] if the pool is exhausted. Drop some packets then: the next call returns the
    /// datagrams that were held back.
    pub fn recv_batch(&mut self, at_most: Duration) -> Result<Vec<ReceivedPacket>, PacketError> {
        let count = match self.pending_datagrams() {
            0 => self.receive(at_most)?,
            count => count,
        };
        let mut packets = Vec::with_capacity(count);
        let shared = self.share_with_truncation(|data, from, truncated| {
            packets.push(ReceivedPacket { data, from, truncated });
        });
        match shared {
            Err(error) if packets.is_empty() => Err(error),
            _ => Ok(packets),
        }
    }
}
