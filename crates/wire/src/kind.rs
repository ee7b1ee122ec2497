//! The frame types.
use crate::error::WireError;

/// The type of a frame. The numbers are part of the format, so they never change and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum MessageType {
    /// An RPC request, to which the peer responds.
    Request = 0,
    /// The response to a [`MessageType::Request`], with its id.
    Response = 1,
    /// A Raft message in the encoding of `eraftpb`.
    RaftMessage = 2,
    /// A connection keep-alive. If it has a request id and no payload, the peer replies with an echo.
    Heartbeat = 3,
    /// Tells the peer that one of its messages was rejected.
    Error = 4,
    /// Identifies the sender. The first message on every connection.
    Hello = 5,
    /// Begins a chunked message: its header, without a payload.
    StreamBegin = 6,
    /// The next chunk of a message.
    StreamChunk = 7,
    /// Ends a chunked message, complete or abandoned.
    StreamEnd = 8,
    /// The last frame of a connection, with the reason for closing it.
    Close = 9,
}

impl MessageType {
    /// All frame types, in the order of their numbers.
    pub const ALL: [Self; 10] = [
        Self::Request,
        Self::Response,
        Self::RaftMessage,
        Self::Heartbeat,
        Self::Error,
        Self::Hello,
        Self::StreamBegin,
        Self::StreamChunk,
        Self::StreamEnd,
        Self::Close,
    ];

    /// Whether a frame of this type is a part of a chunked message.
    pub const fn is_part(self) -> bool {
        matches!(self, Self::StreamBegin | Self::StreamChunk | Self::StreamEnd)
    }
}

impl TryFrom<u8> for MessageType {
    type Error = WireError;

    fn try_from(number: u8) -> Result<Self, WireError> {
        let known = Self::ALL.get(usize::from(number)).copied();
        known.ok_or(WireError::UnknownType { found: number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_lead_back_to_their_types() {
        for number in 0..=u8::MAX {
            match MessageType::try_from(number) {
                Ok(kind) => assert_eq!(kind as u8, number),
                Err(error) => {
                    assert!(number > 9);
                    assert!(matches!(error, WireError::UnknownType { found } if found == number));
                }
            }
        }
    }
}
