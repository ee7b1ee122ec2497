//! The first and last messages of a connection, and errors.
//!
//! ```text
//! Hello          minor u16 | 0 u16 | max_message u32 | features u64 | cluster [16] | storage [16] | raft id u64 | boot u64
//! Close, Error   code u16 | text
//! ```
//! Integers are little-endian. A later minor version may append to a Hello, and older readers ignore the rest. The major
//! version is in the connection's ALPN.
use bytes::Bytes;

use crate::error::WireError;
use crate::frame::encode_frame_borrowed;
use crate::header::{MessageHeader, RequestId};
use crate::kind::MessageType;
use crate::limits::{DEFAULT_MAX_MESSAGE, LARGE_MESSAGE_THRESHOLD, MAX_MAX_MESSAGE};
use crate::rpc::truncate_text;
use crate::segments::Segments;

/// Encoded length of a [`Hello`] in this minor protocol version, in bytes.
pub const HELLO_BYTES: usize = 64;
/// The minor protocol version that this build implements.
pub const MINOR: u16 = 0;
/// Maximum length of the text in a Close or Error frame, in bytes. Longer text is truncated.
const MAX_TEXT_BYTES: usize = 1024;

/// The first message on every connection, in both directions. It identifies the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hello {
    /// The minor version that the sender supports.
    pub minor: u16,
    /// The features that the sender supports, as bits ([`crate::FEATURE_ZSTD`]). Unknown ones are ignored.
    pub features: u64,
    /// The id of the cluster.
    pub cluster: [u8; 16],
    /// The sender's Raft id; 0 if it has none yet.
    pub raft_id: u64,
    /// The id of the sender's storage, that is, of its Raft log.
    pub storage: [u8; 16],
    /// A counter that increases each time the sender starts.
    pub boot: u64,
    /// Largest message that the sender accepts.
    pub max_message: u32,
}

impl Default for Hello {
    fn default() -> Self {
        Self {
            minor: MINOR,
            features: 0,
            cluster: [0; 16],
            raft_id: 0,
            storage: [0; 16],
            boot: 0,
            max_message: DEFAULT_MAX_MESSAGE,
        }
    }
}

/// The features and limits that two sides have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Agreed {
    /// The lower of the two peers' minor protocol versions.
    pub minor: u16,
    /// The feature bits that both peers support.
    pub features: u64,
    /// The maximum message size that both peers accept, in bytes.
    pub max_message: u32,
}

impl Hello {
    /// Encodes the payload of the Hello.
    pub fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        bytes[..2].copy_from_slice(&self.minor.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.max_message.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.features.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.cluster);
        bytes[32..48].copy_from_slice(&self.storage);
        bytes[48..56].copy_from_slice(&self.raft_id.to_le_bytes());
        bytes[56..].copy_from_slice(&self.boot.to_le_bytes());
        bytes
    }

    /// Reads the payload of a Hello, of this minor version or a later one.
    ///
    /// # Errors
    /// [`WireError::Truncated`]; [`WireError::Invalid`] for a message limit below the smallest allowed one.
    pub fn decode(payload: &[u8]) -> Result<Self, WireError> {
        let bytes = payload.first_chunk::<HELLO_BYTES>().ok_or(WireError::Truncated {
            what: "a hello",
            needed: HELLO_BYTES,
            found: payload.len(),
        })?;
        let hello = Self {
            minor: u16::from_le_bytes(array_at(bytes, 0)),
            max_message: u32::from_le_bytes(array_at(bytes, 4)),
            features: u64::from_le_bytes(array_at(bytes, 8)),
            cluster: array_at(bytes, 16),
            storage: array_at(bytes, 32),
            raft_id: u64::from_le_bytes(array_at(bytes, 48)),
            boot: u64::from_le_bytes(array_at(bytes, 56)),
        };
        if (hello.max_message as usize) < LARGE_MESSAGE_THRESHOLD {
            let reason = format!("messages of {} bytes at most are too short", hello.max_message);
            return Err(WireError::Invalid { what: "a hello", reason });
        }
        Ok(hello)
    }

    /// The version, features and message limit that both sides support.
    pub fn agree(&self, other: &Self) -> Agreed {
        Agreed {
            minor: self.minor.min(other.minor),
            features: self.features & other.features,
            max_message: self.max_message.min(other.max_message).min(MAX_MAX_MESSAGE),
        }
    }
}

fn array_at<const N: usize>(bytes: &[u8; HELLO_BYTES], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

/// Writes a Hello as a frame.
///
/// # Errors
/// Never fails in practice, because a Hello is far below the size limit.
pub fn encode_hello(out: &mut Segments, hello: &Hello) -> Result<(), WireError> {
    encode_frame_borrowed(out, &MessageHeader::new(MessageType::Hello), &hello.encode())
}

/// The payload of a Close or an Error: a code and a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The machine-readable code.
    pub code: u16,
    /// The human-readable text.
    pub text: String,
}

impl Notice {
    /// Reads the payload of a Close or an Error. Invalid UTF-8 is replaced, not refused, because the text helps to find the
    /// peer's problem.
    ///
    /// # Errors
    /// [`WireError::Truncated`].
    pub fn decode(payload: &Bytes) -> Result<Self, WireError> {
        let [low, high, text @ ..] = &payload[..] else {
            let found = payload.len();
            return Err(WireError::Truncated { what: "a notice", needed: 2, found });
        };
        let text = &text[..text.len().min(MAX_TEXT_BYTES)];
        let text = String::from_utf8_lossy(text).into_owned();
        Ok(Self { code: u16::from_le_bytes([*low, *high]), text })
    }
}

/// Writes a Close frame, which tells the peer why the connection is ending.
///
/// # Errors
/// Never fails in practice, because a notice is far below the size limit.
pub fn encode_close(out: &mut Segments, code: u16, text: &str) -> Result<(), WireError> {
    put(out, MessageHeader::new(MessageType::Close), code, text)
}

/// Writes an error frame that rejects a message from the peer. If that message was a request, `id` is its request id.
///
/// # Errors
/// Never fails in practice, because a notice is far below the size limit.
pub fn encode_error(
    out: &mut Segments,
    id: Option<RequestId>,
    code: u16,
    text: &str,
) -> Result<(), WireError> {
    let header = MessageHeader { request_id: id, ..MessageHeader::new(MessageType::Error) };
    put(out, header, code, text)
}

fn put(out: &mut Segments, header: MessageHeader, code: u16, text: &str) -> Result<(), WireError> {
    let text = truncate_text(text, MAX_TEXT_BYTES).as_bytes();
    let mut payload = [0; MAX_TEXT_BYTES + 2];
    payload[..2].copy_from_slice(&code.to_le_bytes());
    payload[2..2 + text.len()].copy_from_slice(text);
    encode_frame_borrowed(out, &header, &payload[..2 + text.len()])
}
