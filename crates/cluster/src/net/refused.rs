//! Why this node closes a member's connection.
use iroh::endpoint::Connection;
use straightway_wire::WireError;

use super::close::CloseCode;
use super::refusals::{Refusal, RefusalCounters};

/// Why this node closes a connection.
#[derive(Debug)]
pub(crate) struct ConnectionRefusal {
    reason: Option<Refusal>,
    code: CloseCode,
    message: String,
}

impl ConnectionRefusal {
    pub(crate) fn new(reason: Refusal, code: CloseCode, message: impl Into<String>) -> Self {
        Self { reason: Some(reason), code, message: message.into() }
    }

    /// Creates a refusal that is left out of the refusal counters, because the peer did nothing wrong.
    pub(crate) fn uncounted(code: CloseCode) -> Self {
        Self { reason: None, code, message: code.to_string() }
    }

    pub(crate) fn close(
        &self,
        refusals: &RefusalCounters,
        connection: &Connection,
        peer: &dyn std::fmt::Display,
    ) {
        if let Some(reason) = self.reason {
            refusals.count(reason, format_args!("{peer}: {}", self.message));
        }
        connection.close(self.code.to_var_int(), self.message.as_bytes());
    }
}

impl From<WireError> for ConnectionRefusal {
    fn from(error: WireError) -> Self {
        match error {
            // An I/O error means that the connection is already lost, so it does not count as a refusal.
            WireError::Io { .. } => Self::uncounted(CloseCode::Done),
            error => Self::new(Refusal::Frame, CloseCode::Protocol, error.to_string()),
        }
    }
}
