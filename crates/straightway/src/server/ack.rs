//! Acknowledges the beginning of a request at once, if the rest of it is missing.
//!
//! The kernel delays an acknowledgement by 40 ms, hoping to send it with the answer. A client with Nagle's algorithm holds a short body
//! back until its head is acknowledged. Both would wait for each other. Requests that arrive whole cause no system call here.
use tokio::net::TcpStream;

use crate::http::exchange::Phase;

/// Whether the kernel may be delaying an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AckState {
    /// Nothing was received since the last write, which acknowledged all bytes.
    Sent,
    /// Bytes were received since the last write.
    Delayed,
    /// The kernel delays no acknowledgement until the next write.
    Quick,
}

impl AckState {
    pub(super) fn received(&mut self) {
        if *self == Self::Sent {
            *self = Self::Delayed;
        }
    }

    /// Called when an HTTP/1 read would block. Sends the delayed ACK at once if a request is in progress, because the rest of the request
    /// is then missing and the client may be waiting for the ACK.
    pub(super) fn starved(&mut self, phase: Phase, tcp: &TcpStream) {
        if *self == Self::Delayed
            && matches!(phase, Phase::Head | Phase::Handling | Phase::Receiving)
        {
            self.hurry(tcp);
        }
    }

    /// Sends a delayed acknowledgement now. Only Linux has a way to do so.
    #[cold]
    pub(super) fn hurry(&mut self, tcp: &TcpStream) {
        *self = Self::Quick;
        if let Err(error) = crate::sys::acknowledge_now(tcp) {
            tracing::debug!(%error, "an acknowledgement stays delayed");
        }
    }
}
