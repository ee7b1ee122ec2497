//! Sends a TCP ACK immediately when only part of a request has arrived.
//!
//! The kernel delays an ACK by 40 ms in order to combine it with the response. Meanwhile, a client using Nagle's algorithm withholds a
//! short body until its request head is acknowledged, so each side waits for the other. A request that arrives whole needs no extra system
//! call.
use tokio::net::TcpStream;

use crate::http::exchange::ExchangePhase;

/// Whether the kernel may be delaying an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AckState {
    /// No ACK is pending: the last write carried one, and nothing has been received since.
    Sent,
    /// Bytes have been received since the last write, so the kernel may be delaying their ACK.
    Delayed,
    /// `TCP_QUICKACK` has been requested since the last write, so ACKs are sent without delay.
    Quick,
}

impl AckState {
    pub(super) fn on_received(&mut self) {
        if *self == Self::Sent {
            *self = Self::Delayed;
        }
    }

    /// Called when an HTTP/1 read would block. If a request is in progress, sends the delayed ACK at once. A client that uses Nagle's
    /// algorithm may be withholding the rest of the request until it gets that ACK.
    pub(super) fn on_read_blocked(&mut self, phase: ExchangePhase, tcp: &TcpStream) {
        if *self == Self::Delayed
            && matches!(
                phase,
                ExchangePhase::Head | ExchangePhase::Handling | ExchangePhase::Receiving
            )
        {
            self.ack_now(tcp);
        }
    }

    /// Makes the kernel send any delayed TCP ACK immediately. Has an effect only on Linux.
    #[cold]
    pub(super) fn ack_now(&mut self, tcp: &TcpStream) {
        *self = Self::Quick;
        if let Err(error) = crate::sys::acknowledge_now(tcp) {
            tracing::debug!(%error, "an acknowledgement stays delayed");
        }
    }
}
