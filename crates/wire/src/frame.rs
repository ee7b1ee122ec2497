//! Frames: a header and its payload, written into [`Segments`].
use bytes::Bytes;

use crate::crc::crc32c;
use crate::error::WireError;
use crate::header::{MessageHeader, RequestId, StreamRole, patch_payload_fields, seal};
use crate::kind::MessageType;
use crate::limits::{CHUNK_BYTES, Limits, MAX_MAX_MESSAGE};
use crate::segments::{Mark, Segments};

/// A message as header and payload. It is cheap to clone, because the payload is shared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The header.
    pub header: MessageHeader,
    /// The payload.
    pub payload: Bytes,
}

impl Frame {
    /// Creates a frame, and sets the payload length in its header. The checksum is computed when the frame is encoded.
    pub fn new(msg_type: MessageType, request_id: Option<RequestId>, payload: Bytes) -> Self {
        let payload_len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let header = MessageHeader { request_id, payload_len, ..MessageHeader::new(msg_type) };
        Self { header, payload }
    }
}

/// The position of an unfinished frame, which [`begin_frame`] returns for [`end_frame`].
#[derive(Debug)]
#[must_use = "a frame that was begun must be ended"]
pub struct FrameMark {
    start: Mark,
    payload: Mark,
    summed: bool,
}

/// Writes a header. Everything that is written to `out` until [`end_frame`] is the payload.
pub fn begin_frame(out: &mut Segments, header: &MessageHeader) -> FrameMark {
    let start = out.mark();
    header.put(out);
    FrameMark { start, payload: out.mark(), summed: header.payload_crc.is_some() }
}

/// Completes a frame by filling in the length and the checksums in its header.
///
/// # Errors
/// [`WireError::TooLarge`], after which the frame is removed. [`WireError::Invalid`] if `out` was finished or cleared since
/// the frame was begun.
#[expect(clippy::needless_pass_by_value, reason = "a frame ends once")]
pub fn end_frame(out: &mut Segments, mark: FrameMark) -> Result<(), WireError> {
    let FrameMark { start, payload, summed } = mark;
    let len = payload_len(out.len_since(payload)).inspect_err(|_| out.truncate(start))?;
    let sum = if summed { out.crc_since(payload) } else { 0 };
    let Some(header) = out.heads_between(start, payload) else {
        let reason = "its list was finished or cleared before it was ended".to_owned();
        return Err(WireError::Invalid { what: "a frame", reason });
    };
    patch_payload_fields(header, len, sum);
    Ok(())
}

/// Writes a whole frame to `out`, with its length and checksum. A payload of at least [`Segments::cut`] bytes is shared by reference
/// instead of being copied.
///
/// # Errors
/// [`WireError::TooLarge`].
pub fn encode_frame(
    out: &mut Segments,
    header: &MessageHeader,
    payload: Bytes,
) -> Result<(), WireError> {
    put_header(out, header, &payload)?;
    out.push(payload);
    Ok(())
}

/// Writes a whole frame to `out`, with its length and checksum. The borrowed payload is copied, which [`encode_frame`] can avoid.
///
/// # Errors
/// [`WireError::TooLarge`].
pub fn encode_frame_borrowed(
    out: &mut Segments,
    header: &MessageHeader,
    payload: &[u8],
) -> Result<(), WireError> {
    put_header(out, header, payload)?;
    out.push_copy(payload);
    Ok(())
}

fn put_header(out: &mut Segments, header: &MessageHeader, payload: &[u8]) -> Result<(), WireError> {
    let mut header = *header;
    header.payload_len = payload_len(payload.len())?;
    header.payload_crc = header.payload_crc.map(|_| crc32c(payload));
    let start = out.mark();
    header.put(out);
    if let Some(header) = out.heads_between(start, out.mark()) {
        seal(header);
    }
    Ok(())
}

/// Converts a payload's length for the header, and fails if it is too large.
pub(crate) fn payload_len(len: usize) -> Result<u32, WireError> {
    let narrow = u32::try_from(len).ok().filter(|len| *len <= MAX_MAX_MESSAGE);
    narrow.ok_or(WireError::TooLarge {
        what: "a payload",
        len: len as u64,
        limit: u64::from(MAX_MAX_MESSAGE),
    })
}

/// Checks a payload against the checksum in its header.
pub(crate) fn verify(header: &MessageHeader, payload: &[u8]) -> Result<(), WireError> {
    let Some(expected) = header.payload_crc else { return Ok(()) };
    let found = crc32c(payload);
    if expected == found { Ok(()) } else { Err(WireError::PayloadChecksum { expected, found }) }
}

/// Checks the payload length declared in `header` against the limit for its frame type, before the payload is read.
pub(crate) fn check_len(header: &MessageHeader, limits: &Limits) -> Result<(), WireError> {
    let (what, limit) = match header.stream.map(|part| part.role) {
        None => ("a message", limits.max_message as usize),
        Some(StreamRole::Chunk) => ("a chunk", CHUNK_BYTES),
        Some(StreamRole::Begin { .. }) => ("the start of a chunked message", 0),
        Some(StreamRole::End { .. }) => ("the end of a chunked message", 0),
    };
    let len = u64::from(header.payload_len);
    let limit = limit as u64;
    if len > limit { Err(WireError::TooLarge { what, len, limit }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::header::StreamPart;

    #[test]
    fn a_frame_whose_list_was_emptied_meanwhile_harms_no_other() {
        for finished in [false, true] {
            let header = MessageHeader::new(MessageType::RaftMessage);
            let mut out = Segments::default();
            let lost = begin_frame(&mut out, &header);
            out.put_slice(b"lost");
            if finished {
                assert_eq!(out.finish().len(), 1);
            }
            out.clear();
            encode_frame(&mut out, &header, Bytes::from_static(b"whole")).expect("fits");
            let before = out.io_slices().flat_map(|part| part.to_vec()).collect::<Vec<_>>();
            assert!(matches!(end_frame(&mut out, lost), Err(WireError::Invalid { .. })));
            assert_eq!(out.finish().concat(), before);
        }
    }

    #[test]
    fn a_first_frame_with_a_payload_is_refused_by_its_name() {
        let role = StreamRole::Begin { msg_type: MessageType::RaftMessage, total: 1 };
        let mut header = MessageHeader::new(MessageType::StreamBegin);
        header.stream = Some(StreamPart { id: 1, seq: 0, role });
        header.payload_len = 1;
        let error = check_len(&header, &Limits::default()).expect_err("too large");
        assert!(matches!(
            error,
            WireError::TooLarge { what: "the start of a chunked message", .. }
        ));
    }
}
