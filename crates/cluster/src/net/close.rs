//! The codes that tell a peer why its connection was closed.
use std::fmt;
use std::time::Duration;

use iroh::endpoint::{ApplicationClose, ConnectionError, VarInt};

/// How long closing waits for unsent data.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum length of a close reason, sent or received.
const MAX_REASON_LEN: usize = 512;

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $text:literal;)*) => {
        /// Why a connection was closed. The numbers are part of the protocol.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum CloseCode {
            $($(#[$doc])* $name,)*
            /// A close code that this version does not know.
            Other(u32),
        }

        impl CloseCode {
            /// Returns the number that represents this close code on the wire.
            pub fn number(self) -> u32 {
                match self {
                    $(Self::$name => $code,)*
                    Self::Other(number) => number,
                }
            }

            /// Converts a number from the wire into a close code.
            pub fn from_number(number: u32) -> Self {
                match number {
                    $($code => Self::$name,)*
                    other => Self::Other(other),
                }
            }

            fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                    Self::Other(_) => "closed for a reason that this version does not know",
                }
            }
        }
    };
}

codes! {
    /// The connection is no longer needed.
    Done = 0, "done";
    /// The node that closes is being stopped.
    Stopping = 64, "this node is being stopped";
    /// The connecting node's public key does not belong to a member.
    NotAMember = 65, "not a member of this cluster; a node joins with a ticket";
    /// The peer's public key belongs to a member that was removed from the cluster.
    Removed = 66, "this node was removed from the cluster";
    /// The connecting node belongs to a different cluster.
    OtherCluster = 67, "this is another cluster";
    /// The connecting member has lost its Raft log. It is rejected because it no longer knows how it has voted.
    Wiped = 68, "this node's log is not the one it joined with; remove it from the cluster, empty its data folder and let it join again";
    /// The member ID that the peer claims does not match its public key.
    WrongNumber = 69, "the member number does not belong to this key";
    /// The connection did not begin with a valid `Hello` frame in time.
    NoHello = 70, "a connection begins with a hello";
    /// The peer violated the wire format, or sent a message that the protocol does not allow.
    Protocol = 71, "broke the protocol";
    /// The connection is being replaced by a newer connection.
    Superseded = 72, "a newer connection took the place of this one";
    /// The peer opened the connection before its latest restart.
    StaleBoot = 73, "the node was started again since";
    /// The peer took too long.
    TooSlow = 75, "took too long";
}

impl CloseCode {
    /// The code as a QUIC integer.
    pub(crate) fn to_var_int(self) -> VarInt {
        VarInt::from_u32(self.number())
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// The code and reason with which the other side closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CloseReason {
    pub(crate) code: CloseCode,
    pub(crate) reason: String,
}

impl CloseReason {
    /// Extracts the peer's close code and reason from `error`. Returns `None` unless the peer's application closed the connection.
    pub(crate) fn from_error(error: &ConnectionError) -> Option<Self> {
        match error {
            ConnectionError::ApplicationClosed(ApplicationClose { error_code, reason }) => {
                let number = u32::try_from(error_code.into_inner()).unwrap_or(u32::MAX);
                let code = CloseCode::from_number(number);
                let reason = &reason[..reason.len().min(MAX_REASON_LEN)];
                let reason = String::from_utf8_lossy(reason)
                    .chars()
                    .filter(|character| !character.is_control())
                    .collect::<String>();
                let reason = if reason.is_empty() { code.to_string() } else { reason };
                Some(Self { code, reason })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_survive_and_unknown_ones_are_kept() {
        for number in 0..100 {
            assert_eq!(CloseCode::from_number(number).number(), number);
        }
        assert_eq!(CloseCode::NotAMember.number(), 65);
        assert_eq!(CloseCode::from_number(99), CloseCode::Other(99));
    }

    #[test]
    fn a_received_close_reason_is_truncated_and_sanitised() {
        let error = ConnectionError::ApplicationClosed(ApplicationClose {
            error_code: VarInt::from_u32(66),
            reason: [&b"gone\x1b[2J"[..], &[b'x'; 1000]].concat().into(),
        });
        let closed = CloseReason::from_error(&error).expect("closed by the peer");
        assert_eq!(closed.code, CloseCode::Removed);
        assert!(closed.reason.starts_with("gone[2Jxx") && closed.reason.len() < MAX_REASON_LEN);
        assert_eq!(CloseReason::from_error(&ConnectionError::TimedOut), None);
    }
}
