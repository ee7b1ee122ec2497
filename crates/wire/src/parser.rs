//! Parses received bytes into frames.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, Bytes};

use crate::assembler::ChunkAssembler;
use crate::error::WireError;
use crate::frame::{Frame, check_len, verify};
use crate::gather::GatherBuffer;
use crate::header::{MessageHeader, StreamRole};
use crate::limits::{Limits, MAX_HEADER_SIZE};

/// If at least this many bytes of a payload are missing, they are read directly into the payload's buffer, which saves a copy.
const MIN_DIRECT_READ_BYTES: usize = 8 << 10;
/// When a chunk is read directly into its message's buffer, up to this many extra bytes are read, to get the next frame header in the same
/// call. The parser then moves the extra bytes back to its input.
const CHUNK_READ_AHEAD_BYTES: usize = 32;

/// Statistics of a parser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ParserStats {
    /// Number of frames parsed completely.
    pub frames: u64,
    /// Number of payloads returned without a copy, as slices of a received buffer.
    pub sliced: u64,
    /// Number of payloads and chunks that had to be copied for reassembly.
    pub gathered: u64,
    /// Bytes copied to reassemble payloads and chunks that arrived in pieces.
    pub gathered_bytes: u64,
    /// Messages that came in chunks.
    pub streamed: u64,
}

/// Parses received bytes into frames. Input may arrive in buffers of any length, and incomplete frames are kept between calls. A payload
/// that lies within one buffer is returned as a slice of that buffer. Other payloads are copied once, into memory that grows as the bytes
/// arrive. Errors are permanent, because the parser cannot find the start of the next frame.
///
/// It returns the parts of chunked messages as separate frames. [`crate::MessageParser`] assembles them.
///
/// ```
/// use bytes::Bytes;
/// use straightway_wire::{Frame, FrameParser, Limits, MessageType, Segments, encode_frame};
///
/// let frame = Frame::new(MessageType::RaftMessage, None, Bytes::from_static(b"straight"));
/// let mut out = Segments::default();
/// encode_frame(&mut out, &frame.header, frame.payload.clone())?;
///
/// let mut parser = FrameParser::new(Limits::default());
/// parser.feed(out.finish()[0].clone());
/// let back = parser.next_frame()?.ok_or("a frame")?;
/// assert_eq!(back.payload, frame.payload);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct FrameParser {
    limits: Limits,
    current: Bytes,
    queue: VecDeque<Bytes>,
    queued: usize,
    state: State,
    /// The start of a header that arrived in pieces.
    head: [u8; MAX_HEADER_SIZE],
    have: usize,
    stats: ParserStats,
    was_streamed: bool,
    was_sliced: bool,
    /// Time that the reader has waited for the current frame.
    waited: Duration,
}

#[derive(Debug)]
enum State {
    Header,
    Payload {
        header: MessageHeader,
        gather: GatherBuffer,
    },
    /// A chunk that is being copied directly into its message's buffer, with its start and end offsets in that buffer.
    Chunk {
        header: MessageHeader,
        from: usize,
        end: usize,
    },
    Failed(String),
}

impl FrameParser {
    /// Creates a parser with these limits.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits: limits.clamped(),
            current: Bytes::new(),
            queue: VecDeque::new(),
            queued: 0,
            state: State::Header,
            head: [0; MAX_HEADER_SIZE],
            have: 0,
            stats: ParserStats::default(),
            was_streamed: false,
            was_sliced: false,
            waited: Duration::ZERO,
        }
    }

    /// Adds received bytes. Then call [`FrameParser::next_frame`] until it returns `None`, because more than
    /// [`Limits::max_backlog`] waiting bytes are an error.
    pub fn feed(&mut self, bytes: Bytes) {
        if bytes.is_empty() || matches!(self.state, State::Failed(_)) {
            return;
        }
        self.queued += bytes.len();
        if self.current.is_empty() && self.queue.is_empty() {
            self.current = bytes;
        } else {
            self.queue.push_back(bytes);
        }
        let len = self.queued as u64;
        let limit = self.limits.max_backlog as u64;
        if len > limit {
            self.fail(&WireError::TooLarge { what: "what was fed and not taken", len, limit });
        }
    }

    /// Returns the next frame, if all of it has arrived.
    ///
    /// # Errors
    /// The errors for each fault of a frame. All later calls return [`WireError::Failed`].
    pub fn next_frame(&mut self) -> Result<Option<Frame>, WireError> {
        self.advance(None)
    }

    /// Number of bytes that wait to be parsed.
    pub fn backlog(&self) -> usize {
        self.queued
    }

    /// Whether all received bytes are parsed, and no frame is incomplete.
    pub fn is_idle(&self) -> bool {
        self.queued == 0 && self.have == 0 && matches!(self.state, State::Header)
    }

    /// Number of bytes copied to reassemble payloads that arrived in pieces.
    pub fn gathered_bytes(&self) -> u64 {
        self.stats.gathered_bytes
    }

    /// The parser's statistics.
    pub fn stats(&self) -> ParserStats {
        self.stats
    }

    /// Returns the payload buffer into which the next bytes can be read directly, and the maximum number of bytes to read. Returns `None`
    /// if unparsed input remains, or fewer than [`MIN_DIRECT_READ_BYTES`] payload bytes are expected.
    pub(crate) fn direct_read_buffer<'a>(
        &'a mut self,
        assembler: &'a mut ChunkAssembler,
    ) -> Option<(&'a mut GatherBuffer, usize)> {
        if self.queued > 0 {
            return None;
        }
        match &mut self.state {
            State::Payload { gather, .. } => {
                let missing = gather.missing_bytes();
                (missing >= MIN_DIRECT_READ_BYTES).then_some((gather, missing))
            }
            State::Chunk { header, end, .. } => {
                let gather = assembler.buffer_mut(header.stream?.id).ok()?;
                let missing =
                    end.checked_sub(gather.len()).filter(|len| *len >= MIN_DIRECT_READ_BYTES)?;
                let behind = (gather.missing_bytes() - missing).min(CHUNK_READ_AHEAD_BYTES);
                Some((gather, missing + behind))
            }
            _ => None,
        }
    }

    /// Returns the time left until the current frame times out. `allowed` maps a frame's length to its total timeout.
    pub(crate) fn time_left(&self, allowed: &impl Fn(usize) -> Duration) -> Option<Duration> {
        let len = match &self.state {
            State::Payload { header, .. } | State::Chunk { header, .. } => header.payload_len,
            State::Header if self.have > 0 => 0,
            _ => return None,
        };
        Some(allowed(len as usize).saturating_sub(self.waited))
    }

    pub(crate) fn charge_wait(&mut self, time: Duration) {
        self.waited = self.waited.saturating_add(time);
    }

    /// Whether the last frame's payload is a slice of an input buffer, and so keeps that whole buffer in memory.
    pub fn was_sliced(&self) -> bool {
        self.was_sliced
    }

    /// Whether the last message came in chunks.
    pub(crate) fn was_streamed(&self) -> bool {
        self.was_streamed
    }

    /// Parses the next frame, or returns `None` if more input is needed. If `assembler` is given, chunks are collected there and only whole
    /// messages are returned.
    #[inline]
    pub(crate) fn advance(
        &mut self,
        assembler: Option<&mut ChunkAssembler>,
    ) -> Result<Option<Frame>, WireError> {
        let outcome = self.step(assembler);
        if let Err(error) = &outcome {
            self.fail(error);
        }
        outcome
    }

    fn step(
        &mut self,
        mut assembler: Option<&mut ChunkAssembler>,
    ) -> Result<Option<Frame>, WireError> {
        loop {
            match &mut self.state {
                State::Failed(first) => return Err(WireError::Failed { first: first.clone() }),
                State::Header => {
                    let Some(header) = self.parse_header()? else { return Ok(None) };
                    check_len(&header, &self.limits)?;
                    match (assembler.as_deref_mut(), header.stream) {
                        (Some(assembler), Some(part)) => {
                            if part.role == StreamRole::Chunk {
                                let from =
                                    assembler.check_chunk(part, header.payload_len as usize)?;
                                let end = from + header.payload_len as usize;
                                self.state = State::Chunk { header, from, end };
                            } else if let Some(message) =
                                assembler.handle_begin_or_end(&header, part)?
                            {
                                self.stats.streamed += 1;
                                self.stats.frames += 1;
                                self.waited = Duration::ZERO;
                                self.was_streamed = true;
                                self.was_sliced = false;
                                return Ok(Some(message));
                            } else {
                                self.stats.frames += 1;
                                self.waited = Duration::ZERO;
                            }
                        }
                        _ if header.payload_len as usize <= self.current.len() => {
                            let payload = self.take(header.payload_len as usize);
                            verify(&header, &payload)?;
                            self.was_sliced = !payload.is_empty();
                            self.stats.sliced += u64::from(self.was_sliced);
                            return Ok(Some(self.complete(header, payload)));
                        }
                        _ => {
                            let gather = GatherBuffer::new(header.payload_len as usize);
                            self.state = State::Payload { header, gather };
                        }
                    }
                }
                State::Payload { header, gather } => {
                    while gather.missing_bytes() > 0 && !self.current.is_empty() {
                        let taken = gather.append(&self.current);
                        self.current.advance(taken);
                        self.queued -= taken;
                        refill(&mut self.current, &mut self.queue);
                    }
                    if gather.missing_bytes() > 0 {
                        return Ok(None);
                    }
                    verify(header, gather.bytes_from(0))?;
                    self.stats.gathered += 1;
                    self.stats.gathered_bytes += gather.copied();
                    self.was_sliced = false;
                    if let State::Payload { header, gather } =
                        std::mem::replace(&mut self.state, State::Header)
                    {
                        return Ok(Some(self.complete(header, gather.finish())));
                    }
                }
                State::Chunk { header, from, end } => {
                    let Some(assembler) = assembler.as_deref_mut() else { return Ok(None) };
                    let Some(part) = header.stream else { return Ok(None) };
                    let gather = assembler.buffer_mut(part.id)?;
                    if let Some(behind) = gather.split_off(*end) {
                        // A direct read went past the end of the chunk, so move the extra bytes back to the input. Overwriting `current`
                        // loses nothing, because direct reads happen only when no input is queued.
                        self.queued += behind.len();
                        self.current = behind;
                    }
                    let before = gather.copied();
                    while gather.len() < *end && !self.current.is_empty() {
                        let piece = &self.current[..self.current.len().min(*end - gather.len())];
                        let taken = gather.append(piece);
                        self.current.advance(taken);
                        self.queued -= taken;
                        refill(&mut self.current, &mut self.queue);
                    }
                    self.stats.gathered_bytes += gather.copied() - before;
                    if gather.len() < *end {
                        return Ok(None);
                    }
                    assembler.verify(header, part.id, *from)?;
                    self.stats.gathered += 1;
                    self.state = State::Header;
                    self.stats.frames += 1;
                    self.waited = Duration::ZERO;
                }
            }
        }
    }

    /// Parses the next header. Returns `None` if it has not fully arrived.
    #[inline]
    fn parse_header(&mut self) -> Result<Option<MessageHeader>, WireError> {
        if self.have == 0 {
            // Fast path: decode the header in place if it lies within the current buffer, as it nearly always does.
            let whole = MessageHeader::peek_len(&self.current)?;
            if let Some(len) = whole.filter(|len| *len <= self.current.len()) {
                let header = MessageHeader::decode(&self.current)?;
                self.current.advance(len);
                self.queued -= len;
                refill(&mut self.current, &mut self.queue);
                return Ok(Some(header));
            }
        }
        let bytes = &mut self.head;
        let have = &mut self.have;
        loop {
            // Collect the first two bytes, which give the header's length, and then exactly the rest of the header.
            let wanted = MessageHeader::peek_len(&bytes[..*have])?.unwrap_or(2);
            if *have >= 2 && *have == wanted {
                let header = MessageHeader::decode(&bytes[..wanted])?;
                *have = 0;
                return Ok(Some(header));
            }
            let taken = self.current.len().min(wanted - *have);
            if taken == 0 {
                return Ok(None);
            }
            bytes[*have..*have + taken].copy_from_slice(&self.current[..taken]);
            *have += taken;
            self.current.advance(taken);
            self.queued -= taken;
            refill(&mut self.current, &mut self.queue);
        }
    }

    #[inline]
    fn complete(&mut self, header: MessageHeader, payload: Bytes) -> Frame {
        self.stats.frames += 1;
        self.waited = Duration::ZERO;
        self.was_streamed = false;
        Frame { header, payload }
    }

    /// Splits the first `len` bytes off the current buffer, which must be at least that long.
    #[inline]
    fn take(&mut self, len: usize) -> Bytes {
        let taken = self.current.split_to(len);
        self.queued -= len;
        refill(&mut self.current, &mut self.queue);
        taken
    }

    fn fail(&mut self, error: &WireError) {
        if !matches!(self.state, State::Failed(_)) {
            self.state = State::Failed(error.to_string());
        }
        self.current = Bytes::new();
        self.queue = VecDeque::new();
        self.queued = 0;
    }
}

/// Takes the next buffer from the queue if the current one is empty.
#[inline]
fn refill(current: &mut Bytes, queue: &mut VecDeque<Bytes>) {
    if current.is_empty() {
        *current = queue.pop_front().unwrap_or_default();
    }
}
