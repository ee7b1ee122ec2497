//! Calls and their answers, as payloads of [`MessageType::Request`] and [`MessageType::Response`].
//!
//! ```text
//! Request   service_len u8 | method_len u8 | service | method | payload
//! Response  flags u8 (1 success, 2 payload, 4 error) | 0 | error_len u16 LE | error | payload
//! ```
//! A response must fit into one frame of at most [`Segments::threshold`] bytes, by default 64 KiB. Send longer results by another channel.
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::error::WireError;
use crate::frame::{begin_frame, end_frame};
use crate::header::{MessageHeader, RequestId};
use crate::kind::MessageType;
use crate::limits::LARGE_MESSAGE_THRESHOLD;
use crate::segments::Segments;

const SUCCESS: u8 = 1;
const HAS_PAYLOAD: u8 = 2;
const HAS_ERROR: u8 = 4;
/// Maximum length of an error message in bytes. Longer messages are truncated.
const MAX_ERROR_BYTES: usize = 1024;

/// Generates unique request ids, each made of the generator's eight-byte prefix and an eight-byte counter.
#[derive(Debug)]
pub struct RequestIds {
    prefix: [u8; 8],
    next: AtomicU64,
}

impl RequestIds {
    /// Creates a generator with a random prefix, so that ids from before a restart are never reused.
    ///
    /// # Errors
    /// [`WireError::Io`] if the system has no random bytes.
    pub fn new() -> Result<Self, WireError> {
        let mut prefix = [0; 8];
        getrandom::fill(&mut prefix).map_err(|error| WireError::Io {
            step: "asking the system for random bytes",
            source: std::io::Error::other(error),
        })?;
        Ok(Self::with_prefix(prefix))
    }

    /// Creates a generator with a fixed prefix, for repeatable runs.
    pub const fn with_prefix(prefix: [u8; 8]) -> Self {
        Self { prefix, next: AtomicU64::new(0) }
    }

    /// Returns a new request id, unique for this generator.
    pub fn next_id(&self) -> RequestId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.prefix);
        id[8..].copy_from_slice(&self.next.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        id
    }
}

/// An RPC request that shares its frame's memory instead of copying it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RpcRequestView {
    raw: Bytes,
    service_end: usize,
    method_end: usize,
}

impl RpcRequestView {
    /// Decodes an RPC request from a frame's payload, without copying.
    ///
    /// # Errors
    /// [`WireError::Truncated`], [`WireError::Invalid`].
    pub fn decode(raw: Bytes) -> Result<Self, WireError> {
        let cut = |needed| WireError::Truncated { what: "a request", needed, found: raw.len() };
        let [service, method, ..] = raw[..] else { return Err(cut(2)) };
        let service_end = 2 + usize::from(service);
        let method_end = service_end + usize::from(method);
        let names = raw.get(2..method_end).ok_or_else(|| cut(method_end))?;
        let (service, method) = names.split_at(service_end - 2);
        check_utf8("a service's name", service)?;
        check_utf8("a method's name", method)?;
        Ok(Self { raw, service_end, method_end })
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        validated_str(&self.raw[2..self.service_end])
    }

    /// The name of the method.
    pub fn method(&self) -> &str {
        validated_str(&self.raw[self.service_end..self.method_end])
    }

    /// Returns the call's encoded arguments, without copying them out of the frame.
    pub fn payload(&self) -> Bytes {
        self.raw.slice(self.method_end..)
    }
}

/// An RPC response that shares its frame's memory instead of copying it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RpcResponseView {
    raw: Bytes,
    flags: u8,
    error_end: usize,
}

impl RpcResponseView {
    /// Decodes an RPC response from a frame's payload, without copying.
    ///
    /// # Errors
    /// [`WireError::Truncated`], [`WireError::Invalid`].
    pub fn decode(raw: Bytes) -> Result<Self, WireError> {
        let cut = |needed| WireError::Truncated { what: "a response", needed, found: raw.len() };
        let [flags, _, low, high, ..] = raw[..] else { return Err(cut(4)) };
        let error_end = 4 + usize::from(u16::from_le_bytes([low, high]));
        check_utf8("an error's text", raw.get(4..error_end).ok_or_else(|| cut(error_end))?)?;
        let contradicts = (flags & HAS_PAYLOAD == 0 && raw.len() > error_end)
            || (flags & HAS_ERROR == 0 && error_end > 4);
        if contradicts {
            let reason = "its flags contradict its parts".to_owned();
            return Err(WireError::Invalid { what: "a response", reason });
        }
        Ok(Self { raw, flags, error_end })
    }

    /// Whether the call succeeded.
    pub fn success(&self) -> bool {
        self.flags & SUCCESS != 0
    }

    /// Returns the call's encoded result, if any, without copying it out of the frame.
    pub fn payload(&self) -> Option<Bytes> {
        (self.flags & HAS_PAYLOAD != 0).then(|| self.raw.slice(self.error_end..))
    }

    /// The error message.
    pub fn error(&self) -> Option<&str> {
        (self.flags & HAS_ERROR != 0).then(|| validated_str(&self.raw[4..self.error_end]))
    }
}

/// The response of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RpcReply {
    /// Success, with the result.
    Ok(Bytes),
    /// Failure, with the error message.
    Err(String),
}

impl RpcReply {
    fn put_head(self, out: &mut Segments) -> Option<Bytes> {
        match self {
            Self::Ok(result) => {
                put_reply_status(out, true, true, None);
                Some(result)
            }
            Self::Err(error) => {
                put_reply_status(out, false, false, Some(&error));
                None
            }
        }
    }
}

/// Writes an RPC request as one frame, passing its arguments by reference. The message type in `header` is ignored.
///
/// A large frame blocks other messages while it is sent. To avoid that, encode an [`RpcRequest`](crate::RpcRequest) into a separate
/// [`Segments`], and send it with a [`ChunkWriter`](crate::ChunkWriter).
///
/// # Errors
/// [`WireError::TooLarge`] for names of more than 255 bytes, or a payload of more than
/// [`MAX_MAX_MESSAGE`](crate::MAX_MAX_MESSAGE). The receiver may have a lower limit ([`crate::Limits::max_message`]).
pub fn encode_request(
    out: &mut Segments,
    header: &MessageHeader,
    service: &str,
    method: &str,
    payload: Bytes,
) -> Result<(), WireError> {
    let start = out.mark();
    let header = MessageHeader { msg_type: MessageType::Request, ..*header };
    let frame = begin_frame(out, &header);
    put_names(out, service, method).inspect_err(|_| out.truncate(start))?;
    out.push(payload);
    end_frame(out, frame)
}

/// Writes an RPC response as one frame, passing its result by reference.
///
/// # Errors
/// [`WireError::TooLarge`] for a payload of more than [`LARGE_MESSAGE_THRESHOLD`] bytes, or of more than [`Segments::threshold`] if that is
/// higher.
pub fn encode_response(
    out: &mut Segments,
    id: RequestId,
    reply: RpcReply,
) -> Result<(), WireError> {
    if let RpcReply::Ok(result) = &reply {
        let limit = out.threshold().max(LARGE_MESSAGE_THRESHOLD) as u64;
        let len = 4 + result.len() as u64;
        if len > limit {
            return Err(WireError::TooLarge { what: "the payload of an answer", len, limit });
        }
    }
    let frame = begin_frame(out, &MessageHeader::new(MessageType::Response).with_request_id(id));
    if let Some(result) = reply.put_head(out) {
        out.push(result);
    }
    end_frame(out, frame)
}

pub(crate) fn put_names(out: &mut Segments, service: &str, method: &str) -> Result<(), WireError> {
    let short = |name: &str| {
        let too_large =
            WireError::TooLarge { what: "a call's name", len: name.len() as u64, limit: 255 };
        u8::try_from(name.len()).map_err(|_| too_large)
    };
    let lens = [short(service)?, short(method)?];
    out.put_slice(&lens);
    out.put_slice(service.as_bytes());
    out.put_slice(method.as_bytes());
    Ok(())
}

pub(crate) fn put_reply_status(
    out: &mut Segments,
    success: bool,
    payload: bool,
    error: Option<&str>,
) {
    let flag = |set, flag| if set { flag } else { 0 };
    let flags =
        flag(success, SUCCESS) | flag(payload, HAS_PAYLOAD) | flag(error.is_some(), HAS_ERROR);
    let error = truncate_text(error.unwrap_or_default(), MAX_ERROR_BYTES);
    let len = u16::try_from(error.len()).unwrap_or_default().to_le_bytes();
    out.put_slice(&[flags, 0, len[0], len[1]]);
    out.put_slice(error.as_bytes());
}

/// Truncates a text to `max_len` bytes, at a character boundary.
pub(crate) fn truncate_text(text: &str, max_len: usize) -> &str {
    text.get(..text.floor_char_boundary(max_len)).unwrap_or_default()
}

fn check_utf8(what: &'static str, bytes: &[u8]) -> Result<(), WireError> {
    let checked = std::str::from_utf8(bytes).map(|_| ());
    checked.map_err(|error| WireError::Invalid { what, reason: error.to_string() })
}

/// Views bytes as text. They were validated as UTF-8 when the frame was read.
fn validated_str(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap_or_default()
}
