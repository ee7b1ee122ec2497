//! Why this node closes a member's connection.
use iroh::endpoint::Connection;
use straightway_wire::WireError;

use super::close::CloseCode;
use super::refusals::{Refusal, RefusalCounters};

/// Why this node closes a connection.
#[derive(Debug)]
pub(crate) struct ConnectionRefusal {
    why: Option<Refusal>,
    code: CloseCode,
    text: String,
}

impl ConnectionRefusal {
    pub(crate) fn new(why: Refusal, code: CloseCode, text: impl Into<String>) -> Self {
        Self { why: Some(why), code, text: text.into() }
    }

    /// Creates a refusal that is left out of the refusal counters, because the peer did nothing wrong.
    pub(crate) fn uncounted(code: CloseCode) -> Self {
        Self { why: None, code, text: code.to_string() }
    }

    pub(crate) fn close(
        &self,
        refusals: &RefusalCounters,
        connection: &Connection,
        who: &dyn std::fmt::Display,
    ) {
        if let Some(why) = self.why {
            refusals.count(why, format_args!("{who}: {}", self.text));
        }
        connection.close(self.code.to_var_int(), self.text.as_bytes());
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
