//! Messages as values, borrowed or owned.
use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

use crate::error::WireError;
use crate::frame::Frame;
use crate::header::{MIN_HEADER_SIZE, MessageHeader, RequestId};
use crate::kind::MessageType;
use crate::limits::{MAX_HEADER_SIZE, should_stream};

/// A message with a shared payload. It is cheap to clone.
pub type SharedMessage = Frame;

/// A message whose payload is borrowed or owned.
///
/// Use it to build or inspect a single message. Use [`SharedMessage`] to keep, share or forward one, because a `Cow` cannot
/// hold reference-counted bytes.
///
/// ```
/// use straightway_wire::{MessageType, ZeroCopyMessage};
///
/// let data = b"raft message payload";
/// let message = ZeroCopyMessage::new_borrowed(MessageType::RaftMessage, None, data);
/// assert_eq!(message.payload.as_ptr(), data.as_ptr());
/// assert!(!message.is_large_message());
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZeroCopyMessage<'a> {
    /// The type of the payload.
    pub msg_type: MessageType,
    /// The id that matches a response to its request.
    pub request_id: Option<RequestId>,
    /// The message's payload.
    pub payload: Cow<'a, [u8]>,
    /// The size of the header plus the payload in bytes, if sent as a single frame. Saturates at `u32::MAX`.
    pub total_size: u32,
}

impl<'a> ZeroCopyMessage<'a> {
    /// Creates a message that borrows its payload.
    pub fn new_borrowed(
        msg_type: MessageType,
        request_id: Option<RequestId>,
        payload: &'a [u8],
    ) -> Self {
        Self::new(msg_type, request_id, Cow::Borrowed(payload))
    }

    /// Creates a message that owns its payload as a `Vec`. The conversion copies `payload` if its allocation is shared, or if `payload`
    /// starts at an offset into the allocation. Use [`SharedMessage`] to avoid the copy.
    pub fn new_owned(
        msg_type: MessageType,
        request_id: Option<RequestId>,
        payload: Bytes,
    ) -> ZeroCopyMessage<'static> {
        ZeroCopyMessage::new(msg_type, request_id, Cow::Owned(Vec::from(payload)))
    }

    fn new(msg_type: MessageType, request_id: Option<RequestId>, payload: Cow<'a, [u8]>) -> Self {
        let head = MIN_HEADER_SIZE + request_id.map_or(0, |id| id.len());
        let total_size = u32::try_from(payload.len().saturating_add(head)).unwrap_or(u32::MAX);
        Self { msg_type, request_id, payload, total_size }
    }

    /// Whether the payload has more than
    /// [`LARGE_MESSAGE_THRESHOLD`](crate::LARGE_MESSAGE_THRESHOLD) bytes, so that it is sent in
    /// chunks unless another threshold is set.
    #[inline]
    pub fn is_large_message(&self) -> bool {
        should_stream(self.payload.len())
    }

    /// Converts into a message that owns its payload. A borrowed payload is copied.
    pub fn into_owned(self) -> ZeroCopyMessage<'static> {
        let Self { msg_type, request_id, payload, total_size } = self;
        let payload = Cow::Owned(payload.into_owned());
        ZeroCopyMessage { msg_type, request_id, payload, total_size }
    }

    /// The header of this message.
    pub fn header(&self) -> MessageHeader {
        let payload_len = u32::try_from(self.payload.len()).unwrap_or(u32::MAX);
        MessageHeader {
            request_id: self.request_id,
            payload_len,
            ..MessageHeader::new(self.msg_type)
        }
    }

    /// Converts the message into a [`SharedMessage`], whose payload is reference-counted. Copies the payload only if it is borrowed.
    pub fn into_shared(self) -> SharedMessage {
        let header = self.header();
        Frame { header, payload: Bytes::from(self.payload.into_owned()) }
    }
}

/// Encodes `header` and appends it to `buf`. The caller must already have set the payload's length and checksum in `header`.
pub fn serialize_header_zero_copy(
    header: &MessageHeader,
    buf: &mut BytesMut,
) -> Result<(), WireError> {
    let mut bytes = [0; MAX_HEADER_SIZE];
    let len = header.encode(&mut bytes);
    buf.extend_from_slice(bytes.get(..len).ok_or(WireError::HeaderLength { found: len })?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::LARGE_MESSAGE_THRESHOLD;

    #[test]
    fn a_payload_with_one_owner_is_not_copied() {
        let vec = vec![7; 1000];
        let place = vec.as_ptr();
        let message = ZeroCopyMessage::new_owned(MessageType::Response, Some([1; 16]), vec.into());
        assert_eq!(message.payload.as_ptr(), place);
        let shared = message.into_owned().into_shared();
        assert_eq!(shared.payload.as_ptr(), place);
        let held = shared.payload.clone();
        let message = ZeroCopyMessage::new_owned(MessageType::Response, None, shared.payload);
        assert_ne!(message.payload.as_ptr(), place, "shared, so copied");
        let message = ZeroCopyMessage::new_owned(MessageType::Response, None, held);
        assert_eq!(message.payload.as_ptr(), place, "the only handle");
    }

    #[test]
    fn large_begins_above_64_kib() {
        let bytes = vec![0; LARGE_MESSAGE_THRESHOLD + 1];
        let large = |payload| {
            ZeroCopyMessage::new_borrowed(MessageType::RaftMessage, None, payload)
                .is_large_message()
        };
        assert!(!large(&bytes[1..]));
        assert!(large(&bytes));
    }

    #[test]
    fn the_size_is_that_of_the_frame() {
        for id in [None, Some([9; 16])] {
            let message = ZeroCopyMessage::new_borrowed(MessageType::Request, id, b"payload");
            let mut out = crate::Segments::default();
            crate::encode_frame_borrowed(&mut out, &message.header(), &message.payload)
                .expect("small");
            assert_eq!(out.len_bytes(), message.total_size as usize);
        }
    }
}
