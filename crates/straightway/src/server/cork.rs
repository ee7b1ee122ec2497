//! Uses `TCP_CORK` so that a large cached body is sent in full TCP segments.
//!
//! Without corking, the kernel sends a partial segment at the end of each `sendfile` call, and whenever an ACK arrives during a call. If a
//! corked response pauses, its last partial segment is delayed by at most 200 ms.
use tokio::net::TcpStream;

/// Minimum body size for using `TCP_CORK`. For smaller bodies, setting and clearing the option costs more than it saves.
const MIN_BODY_BYTES: u64 = 1 << 20;

/// Tracks whether `TCP_CORK` is set on a socket. While it is set, the kernel delays partial TCP segments for up to 200 ms.
#[derive(Debug, Default)]
pub(super) struct Cork(bool);

impl Cork {
    /// Sets `TCP_CORK` if the body is large and the next bytes come from the cache (`is_stored`). Otherwise clears it. Uncached bytes may
    /// be followed by a pause, during which a corked socket would hold them back.
    pub(super) fn before_send(&mut self, tcp: &TcpStream, is_stored: bool, body_len: u64) {
        self.set(tcp, is_stored && body_len >= MIN_BODY_BYTES);
    }

    pub(super) fn is_on(&self) -> bool {
        self.0
    }

    /// Clears `TCP_CORK`, which flushes any partial TCP segment.
    pub(super) fn release(&mut self, tcp: &TcpStream) {
        self.set(tcp, false);
    }

    fn set(&mut self, tcp: &TcpStream, is_on: bool) {
        if std::mem::replace(&mut self.0, is_on) == is_on {
            return;
        }
        if let Err(error) = crate::sys::set_cork(tcp, is_on) {
            tracing::debug!(%error, "TCP_CORK could not be set");
        }
    }
}
