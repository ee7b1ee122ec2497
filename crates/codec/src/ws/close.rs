//! Close codes and protocol violations: why a connection ends.
use std::fmt;

/// The close codes (RFC 6455 §7.4) that this crate and its users send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum CloseCode {
    /// The connection has served its purpose.
    Normal = 1000,
    /// The node is shutting down, or the browser is leaving the page.
    GoingAway = 1001,
    /// The peer broke the protocol.
    Protocol = 1002,
    /// The peer sent a kind of data that is not accepted.
    Unsupported = 1003,
    /// Text that is not UTF-8, or a payload that cannot be read.
    InvalidPayload = 1007,
    /// The peer broke a rule of this node.
    Policy = 1008,
    /// A message over the limit.
    TooBig = 1009,
    /// The node restarts. Connect again.
    Restart = 1012,
    /// The node is at capacity. The client should reconnect later.
    TryAgain = 1013,
    /// The subscriber fell too far behind, and had asked to be disconnected in that case. It can resume.
    Lagging = 4008,
    /// The connection timed out because the peer sent nothing.
    Silent = 4012,
    /// The client sent too many commands.
    TooMany = 4029,
}

/// A violation of the protocol. It ends the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation {
    /// The code to close with.
    pub code: CloseCode,
    /// The violation, for the log and the close frame.
    pub what: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.what, self.code as u16)
    }
}

impl std::error::Error for Violation {}

/// Builds the payload of a close frame. The reason is truncated to fit into a control frame.
pub fn close_payload(code: CloseCode, reason: &str) -> Vec<u8> {
    let mut len = reason.len().min(123);
    while !reason.is_char_boundary(len) {
        len -= 1;
    }
    let mut payload = (code as u16).to_be_bytes().to_vec();
    payload.extend_from_slice(&reason.as_bytes()[..len]);
    payload
}

/// Whether a peer may send this code (RFC 6455 §7.4.1 and §7.4.2).
pub(super) fn may_be_sent(code: u16) -> bool {
    matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999)
}
