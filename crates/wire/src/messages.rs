//! Parses received bytes into whole messages, chunked or not.
use std::time::Duration;

use bytes::Bytes;

use crate::assembler::ChunkAssembler;
use crate::error::WireError;
use crate::frame::Frame;
use crate::gather::GatherBuffer;
use crate::limits::Limits;
use crate::parser::{FrameParser, ParserStats};

/// Parses received bytes into whole messages. It is a [`FrameParser`] that copies chunks directly into their messages.
#[derive(Debug)]
pub struct MessageParser {
    frames: FrameParser,
    assembler: ChunkAssembler,
}

impl MessageParser {
    /// Creates a parser with these limits.
    pub fn new(limits: Limits) -> Self {
        Self { frames: FrameParser::new(limits), assembler: ChunkAssembler::new(limits) }
    }

    /// Adds received bytes. Afterwards, call [`MessageParser::next_message`] until it returns `None`, because the parser fails if more than
    /// [`Limits::max_backlog`] bytes are unparsed.
    pub fn feed(&mut self, bytes: Bytes) {
        self.frames.feed(bytes);
    }

    /// Returns the next message, if all of it has arrived.
    ///
    /// # Errors
    /// The errors for each fault of a frame or of the order of chunks. All later calls return [`WireError::Failed`].
    pub fn next_message(&mut self) -> Result<Option<Frame>, WireError> {
        // Discard the incomplete messages if parsing fails, because the parser cannot continue after an error.
        let outcome = self.frames.advance(Some(&mut self.assembler));
        if outcome.is_err() {
            self.assembler.clear();
        }
        outcome
    }

    /// Returns the payload buffer into which the next bytes can be read directly, and the number of bytes to read. Returns `None` if the
    /// destination is unknown, or too few bytes are missing to justify a separate read. Call [`MessageParser::next_message`] after the
    /// read.
    pub(crate) fn direct_read_buffer(&mut self) -> Option<(&mut GatherBuffer, usize)> {
        self.frames.direct_read_buffer(&mut self.assembler)
    }

    /// Returns the time left until the first incomplete message times out, or `None` if no message is incomplete. `allowed` maps a
    /// message's length to its total timeout.
    pub(crate) fn time_left(&self, allowed: impl Fn(usize) -> Duration) -> Option<Duration> {
        let frame = self.frames.time_left(&allowed);
        frame.into_iter().chain(self.assembler.time_left(&allowed)).min()
    }

    /// Charges `time` spent waiting for input against the timeouts of the current frame and all incomplete messages.
    pub(crate) fn charge_wait(&mut self, time: Duration) {
        self.frames.charge_wait(time);
        self.assembler.charge_wait(time);
    }

    /// Whether the last message's payload is a slice of an input buffer, and so keeps that whole buffer in memory.
    pub fn was_sliced(&self) -> bool {
        self.frames.was_sliced()
    }

    /// Whether the next frame is likely to be a chunk, because a chunked message is incomplete or the last message was chunked.
    pub(crate) fn is_streaming(&self) -> bool {
        self.frames.was_streamed() || self.assembler.incomplete_count() > 0
    }

    /// Whether the parser is between messages, with no unparsed bytes and no partially received message.
    pub fn is_idle(&self) -> bool {
        self.frames.is_idle() && self.assembler.incomplete_count() == 0
    }

    /// Number of bytes copied to reassemble payloads that arrived in pieces.
    pub fn gathered_bytes(&self) -> u64 {
        self.frames.gathered_bytes()
    }

    /// The parser's statistics.
    pub fn stats(&self) -> ParserStats {
        self.frames.stats()
    }
}
