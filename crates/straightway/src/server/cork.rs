//! Has the kernel send only full segments of a long stored body (`TCP_CORK`).
//!
//! Otherwise a short segment leaves at the end of each `sendfile`, and whenever an acknowledgement arrives during one. While a response
//! waits for its next slice, the kernel holds the last short segment back for at most 200 ms.
use tokio::net::TcpStream;

/// The shortest body for which the socket is corked. For shorter bodies, the two system calls cost more than they save.
const LONG_BYTES: u64 = 1 << 20;

/// Whether a socket is corked. The kernel holds a short segment back for at most 200 ms.
#[derive(Debug, Default)]
pub(super) struct Cork(bool);

impl Cork {
    /// Sets `TCP_CORK` before sending cached bytes of a large body, and clears it otherwise. Other bytes must not be held back, because
    /// more may not follow soon.
    pub(super) fn before_send(&mut self, tcp: &TcpStream, is_stored: bool, body_len: u64) {
        self.set(tcp, is_stored && body_len >= LONG_BYTES);
    }

    pub(super) fn is_on(&self) -> bool {
        self.0
    }

    /// Sends the bytes that were held back.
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
