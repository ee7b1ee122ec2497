//! Assembles chunks into messages: the receiving side of [`ChunkWriter`](crate::ChunkWriter).
use std::time::Duration;

use crate::error::WireError;
use crate::frame::{Frame, verify};
use crate::gather::GatherBuffer;
use crate::header::{MessageHeader, StreamPart, StreamRole};
use crate::limits::{CHUNK_BYTES, Limits};

/// Reassembles messages from their chunks, and limits how many messages can be incomplete at once.
#[derive(Debug)]
pub(crate) struct ChunkAssembler {
    limits: Limits,
    open: Vec<PartialMessage>,
    /// Sum of the announced lengths of all incomplete messages, in bytes.
    promised: usize,
}

#[derive(Debug)]
struct PartialMessage {
    id: u32,
    next: u32,
    header: MessageHeader,
    gather: GatherBuffer,
    total: usize,
    /// Total time spent waiting for input since this message began. It counts against the message's timeout.
    waited: Duration,
}

impl ChunkAssembler {
    /// Creates an assembler with no incomplete messages.
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits: limits.clamped(), open: Vec::new(), promised: 0 }
    }

    /// Discards all incomplete messages.
    pub(crate) fn clear(&mut self) {
        self.open = Vec::new();
        self.promised = 0;
    }

    /// Number of incomplete messages.
    pub(crate) fn incomplete_count(&self) -> usize {
        self.open.len()
    }

    /// Handles the first or last frame of a chunked message. Returns the assembled message once its last frame completes it.
    pub(crate) fn handle_begin_or_end(
        &mut self,
        header: &MessageHeader,
        part: StreamPart,
    ) -> Result<Option<Frame>, WireError> {
        match part.role {
            StreamRole::Begin { msg_type, total } => {
                self.begin(MessageHeader { msg_type, ..*header }, part, total)?;
                Ok(None)
            }
            StreamRole::Chunk => Ok(None),
            StreamRole::End { aborted } => self.end(part, aborted),
        }
    }

    fn begin(
        &mut self,
        header: MessageHeader,
        part: StreamPart,
        total: u32,
    ) -> Result<(), WireError> {
        let wrong = |reason| Err(WireError::Stream { id: part.id, reason });
        if self.open.iter().any(|open| open.id == part.id) {
            return wrong("begins twice");
        }
        if part.seq != 0 {
            return wrong("begins in the middle");
        }
        if total > self.limits.max_message {
            let limit = self.limits.max_message.into();
            return Err(WireError::TooLarge {
                what: "a chunked message",
                len: total.into(),
                limit,
            });
        }
        let promised = self.promised.saturating_add(total as usize);
        if self.open.len() >= self.limits.max_streams || promised > self.limits.max_stream_bytes {
            return wrong("is one too many at the same time");
        }
        self.promised = promised;
        let header =
            MessageHeader { stream: None, payload_len: total, payload_crc: None, ..header };
        let total = total as usize;
        self.open.push(PartialMessage {
            id: part.id,
            next: 1,
            header,
            gather: GatherBuffer::new(total),
            total,
            waited: Duration::ZERO,
        });
        Ok(())
    }

    /// Checks the sequence number and length of an incoming chunk, and returns the chunk's byte offset in its message.
    pub(crate) fn check_chunk(&mut self, part: StreamPart, len: usize) -> Result<usize, WireError> {
        let open = self.advance_sequence(part)?;
        let reason = match len {
            0 => "has an empty chunk",
            len if len > CHUNK_BYTES => "has a chunk that is too long",
            len if len > open.gather.missing_bytes() => "is longer than it said",
            _ => return Ok(open.gather.len()),
        };
        Err(WireError::Stream { id: part.id, reason })
    }

    /// Returns the buffer that collects the payload of the chunked message `id`.
    pub(crate) fn buffer_mut(&mut self, id: u32) -> Result<&mut GatherBuffer, WireError> {
        Ok(&mut self.find(id)?.gather)
    }

    /// Verifies the checksum of the chunk that starts at offset `from` of its message.
    pub(crate) fn verify(
        &mut self,
        header: &MessageHeader,
        id: u32,
        from: usize,
    ) -> Result<(), WireError> {
        verify(header, self.find(id)?.gather.bytes_from(from))
    }

    fn end(&mut self, part: StreamPart, aborted: bool) -> Result<Option<Frame>, WireError> {
        let open = self.advance_sequence(part)?;
        if !aborted && open.gather.missing_bytes() > 0 {
            return Err(WireError::Stream { id: part.id, reason: "is shorter than it said" });
        }
        let Some(index) = self.open.iter().position(|open| open.id == part.id) else {
            return Ok(None);
        };
        let open = self.open.swap_remove(index);
        self.promised = self.promised.saturating_sub(open.total);
        if aborted {
            return Ok(None);
        }
        Ok(Some(Frame { header: open.header, payload: open.gather.finish() }))
    }

    fn advance_sequence(&mut self, part: StreamPart) -> Result<&mut PartialMessage, WireError> {
        let open = self.find(part.id)?;
        if open.next != part.seq {
            return Err(WireError::Stream { id: part.id, reason: "has a gap" });
        }
        open.next = open.next.wrapping_add(1);
        Ok(open)
    }

    fn find(&mut self, id: u32) -> Result<&mut PartialMessage, WireError> {
        let open = self.open.iter_mut().find(|open| open.id == id);
        open.ok_or(WireError::Stream { id, reason: "has not begun" })
    }

    /// Returns the time left until the first incomplete message times out, or `None` if no message is incomplete. `allowed` maps a
    /// message's length to its total timeout.
    pub(crate) fn time_left(&self, allowed: impl Fn(usize) -> Duration) -> Option<Duration> {
        self.open.iter().map(|open| allowed(open.total).saturating_sub(open.waited)).min()
    }

    /// Charges `time` spent waiting for input against the timeout of every incomplete message.
    pub(crate) fn charge_wait(&mut self, time: Duration) {
        for open in &mut self.open {
            open.waited = open.waited.saturating_add(time);
        }
    }
}
