//! The header in front of every payload.
//!
//! ```text
//!  0  magic 0x53   1 header_len (16..=255)   2 type   3 flags: 1 id, 2 compressed, 4 chunked, 8 sum
//!  4  payload_len u32      8 crc32c(header, this field 0) u32      12 crc32c(payload) u32, or 0
//! 16  [id, 16 bytes]       then fields {tag u8, len u8, value}
//! ```
//! Integers are little-endian. An unknown field is skipped if its tag is even. If it is odd, the frame is refused.
use crate::crc::{Crc32c, crc32c_of_fixed};
use crate::error::WireError;
pub use crate::fields::{Compressed, Compression, StreamPart, StreamRole, TraceContext};
use crate::kind::MessageType;
use crate::limits::MAX_HEADER_SIZE;
use crate::segments::Segments;

/// First byte of every frame: `S`.
pub const MAGIC: u8 = 0x53;
/// Length of the shortest header, without id and fields.
pub const MIN_HEADER_SIZE: usize = 16;

/// Connects a [`MessageType::Response`] with its request.
pub type RequestId = [u8; 16];

const FLAG_ID: u8 = 1;
const FLAG_COMPRESSED: u8 = 2;
const FLAG_CHUNKED: u8 = 4;
const FLAG_CHECKSUM: u8 = 8;
const KNOWN_FLAGS: u8 = FLAG_ID | FLAG_COMPRESSED | FLAG_CHUNKED | FLAG_CHECKSUM;

const TAG_COMPRESSED: u8 = 1;
const TAG_TRACE: u8 = 2;
const TAG_STREAM: u8 = 3;
const TAG_DEADLINE: u8 = 4;
const TAG_BEGIN: u8 = 5;
const TAG_END: u8 = 7;

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageHeader {
    /// The type of the payload.
    pub msg_type: MessageType,
    /// The id that matches a response to its request.
    pub request_id: Option<RequestId>,
    /// Bytes that follow the header.
    pub payload_len: u32,
    /// CRC-32C of the payload, if it carries one.
    pub payload_crc: Option<u32>,
    /// How the payload was compressed, if it was.
    pub compressed: Option<Compressed>,
    /// The frame's stream id, sequence number and role, if the frame is a part of a chunked message.
    pub stream: Option<StreamPart>,
    /// The caller's distributed tracing context, if any.
    pub trace: Option<TraceContext>,
    /// The caller's remaining timeout, in milliseconds.
    pub deadline_ms: Option<u32>,
}

impl MessageHeader {
    /// Creates a header for an empty message, with the payload checksum enabled. Encoding a frame fills in the length and the checksum.
    pub const fn new(msg_type: MessageType) -> Self {
        Self {
            msg_type,
            request_id: None,
            payload_len: 0,
            payload_crc: Some(0),
            compressed: None,
            stream: None,
            trace: None,
            deadline_ms: None,
        }
    }

    /// Sets the request id.
    #[must_use]
    pub const fn with_request_id(mut self, id: RequestId) -> Self {
        self.request_id = Some(id);
        self
    }

    /// Sets the caller's remaining timeout, in milliseconds.
    #[must_use]
    pub const fn with_deadline_ms(mut self, ms: u32) -> Self {
        self.deadline_ms = Some(ms);
        self
    }

    /// Sets the caller's trace context.
    #[must_use]
    pub const fn with_trace(mut self, trace: TraceContext) -> Self {
        self.trace = Some(trace);
        self
    }

    /// Disables the payload checksum. The header checksum is always present.
    #[must_use]
    pub const fn without_sum(mut self) -> Self {
        self.payload_crc = None;
        self
    }

    /// Writes the header, and returns its length.
    pub fn encode(&self, into: &mut [u8; MAX_HEADER_SIZE]) -> usize {
        let len = self.write(into);
        seal(&mut into[..len]);
        len
    }

    /// Appends the encoded header to `out`. The header checksum is left as 0, for [`seal`] to fill in.
    pub(crate) fn put(&self, out: &mut Segments) {
        let trace = self.trace;
        let deadline = self.deadline_ms;
        if let (None, None, None, None) = (trace, deadline, self.compressed, self.stream) {
            let Some(id) = &self.request_id else {
                return out.put_slice(&self.encode_fixed(MIN_HEADER_SIZE, 0));
            };
            out.put_slice(&self.encode_fixed(MIN_HEADER_SIZE + id.len(), FLAG_ID));
            return out.put_slice(id);
        }
        let mut bytes = [0; MAX_HEADER_SIZE];
        let len = self.write(&mut bytes);
        out.put_slice(&bytes[..len]);
    }

    /// Encodes the first 16 bytes of the header, leaving the header checksum as 0. `len` is the length of the whole header.
    fn encode_fixed(&self, len: usize, flags: u8) -> [u8; MIN_HEADER_SIZE] {
        let (flags, sum) = self.payload_crc.map_or((flags, 0), |sum| (flags | FLAG_CHECKSUM, sum));
        let mut fixed = [0; MIN_HEADER_SIZE];
        fixed[..4].copy_from_slice(&[MAGIC, narrow(len), self.msg_type as u8, flags]);
        fixed[4..8].copy_from_slice(&self.payload_len.to_le_bytes());
        fixed[12..].copy_from_slice(&sum.to_le_bytes());
        fixed
    }

    fn write(&self, into: &mut [u8; MAX_HEADER_SIZE]) -> usize {
        let mut writer = Writer { bytes: into, at: MIN_HEADER_SIZE };
        let mut flags = 0;
        if let Some(id) = &self.request_id {
            flags |= FLAG_ID;
            writer.put(id);
        }
        if let Some(Compressed { codec, uncompressed_len }) = self.compressed {
            flags |= FLAG_COMPRESSED;
            writer.put_field(TAG_COMPRESSED, &[&[codec as u8], &uncompressed_len.to_le_bytes()]);
        }
        if let Some(StreamPart { id, seq, role }) = self.stream {
            flags |= FLAG_CHUNKED;
            writer.put_field(TAG_STREAM, &[&id.to_le_bytes(), &seq.to_le_bytes()]);
            match role {
                StreamRole::Begin { msg_type, total } => {
                    writer.put_field(TAG_BEGIN, &[&[msg_type as u8], &total.to_le_bytes()]);
                }
                StreamRole::Chunk => {}
                StreamRole::End { aborted } => writer.put_field(TAG_END, &[&[u8::from(aborted)]]),
            }
        }
        if let Some(trace) = &self.trace {
            writer.put_field(TAG_TRACE, &[&trace.trace_id, &trace.span_id, &[trace.flags]]);
        }
        if let Some(ms) = self.deadline_ms {
            writer.put_field(TAG_DEADLINE, &[&ms.to_le_bytes()]);
        }
        let len = writer.at;
        into[..MIN_HEADER_SIZE].copy_from_slice(&self.encode_fixed(len, flags));
        len
    }

    /// Reads a header's length from its first two bytes. Returns `None` if `start` is shorter than two bytes.
    ///
    /// # Errors
    /// [`WireError::BadMagic`], [`WireError::HeaderLength`].
    pub fn peek_len(start: &[u8]) -> Result<Option<usize>, WireError> {
        let Some(magic) = start.first() else { return Ok(None) };
        if *magic != MAGIC {
            return Err(WireError::BadMagic { found: *magic });
        }
        let Some(len) = start.get(1).map(|len| usize::from(*len)) else { return Ok(None) };
        if len < MIN_HEADER_SIZE {
            return Err(WireError::HeaderLength { found: len });
        }
        Ok(Some(len))
    }

    /// Decodes the header at the start of `bytes`, which must be at least as long as [`MessageHeader::peek_len`] reported.
    ///
    /// # Errors
    /// [`WireError::Truncated`], and the errors for each fault of a header.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let cut = |needed| WireError::Truncated { what: "a header", needed, found: bytes.len() };
        let len = Self::peek_len(bytes)?.ok_or_else(|| cut(MIN_HEADER_SIZE))?;
        let bytes = bytes.get(..len).ok_or_else(|| cut(len))?;
        let (fixed, rest) =
            bytes.split_first_chunk::<MIN_HEADER_SIZE>().ok_or_else(|| cut(MIN_HEADER_SIZE))?;
        let u32_at = |at: usize| {
            u32::from_le_bytes([fixed[at], fixed[at + 1], fixed[at + 2], fixed[at + 3]])
        };
        let expected = u32_at(8);
        let found = header_checksum(bytes);
        if expected != found {
            return Err(WireError::HeaderChecksum { expected, found });
        }
        let msg_type = MessageType::try_from(fixed[2])?;
        let flags = fixed[3];
        if flags & !KNOWN_FLAGS != 0 {
            return Err(WireError::UnknownFlags { bits: flags & !KNOWN_FLAGS });
        }
        let mut header = Self { payload_len: u32_at(4), ..Self::new(msg_type) };
        header.payload_crc = (flags & FLAG_CHECKSUM != 0).then(|| u32_at(12));
        let mut fields = rest;
        if flags & FLAG_ID != 0 {
            let (id, rest) =
                rest.split_first_chunk::<16>().ok_or_else(|| cut(MIN_HEADER_SIZE + 16))?;
            header.request_id = Some(*id);
            fields = rest;
        }
        header.parse_fields(fields, flags)?;
        Ok(header)
    }

    fn parse_fields(&mut self, mut fields: &[u8], flags: u8) -> Result<(), WireError> {
        let whole = flags & (FLAG_COMPRESSED | FLAG_CHUNKED) == 0 && !self.msg_type.is_part();
        if whole && fields.is_empty() {
            return Ok(());
        }
        let mut parts = StreamFields::default();
        while let [tag, len, rest @ ..] = fields {
            let (value, rest) = rest
                .split_at_checked(usize::from(*len))
                .ok_or(WireError::Tlv { tag: *tag, reason: "ends beyond the header" })?;
            self.parse_field(&mut parts, *tag, value)?;
            fields = rest;
        }
        if let [tag] = fields {
            return Err(WireError::Tlv { tag: *tag, reason: "has no length" });
        }
        self.stream = parts.into_stream_part(self.msg_type)?;
        if self.compressed.is_some() != (flags & FLAG_COMPRESSED != 0) {
            return Err(WireError::Tlv { tag: TAG_COMPRESSED, reason: "contradicts the flags" });
        }
        if self.stream.is_some() != (flags & FLAG_CHUNKED != 0) {
            return Err(WireError::Tlv { tag: TAG_STREAM, reason: "contradicts the flags" });
        }
        Ok(())
    }

    fn parse_field(
        &mut self,
        parts: &mut StreamFields,
        tag: u8,
        value: &[u8],
    ) -> Result<(), WireError> {
        match tag {
            TAG_COMPRESSED => {
                let [codec, len @ ..] = to_exact_array::<5>(tag, value)?;
                let codec = match codec {
                    1 => Compression::Zstd,
                    2 => Compression::Lz4,
                    _ => {
                        return Err(WireError::Tlv { tag, reason: "names an unknown compression" });
                    }
                };
                let compressed = Compressed { codec, uncompressed_len: u32::from_le_bytes(len) };
                set_once(tag, &mut self.compressed, compressed)
            }
            TAG_TRACE => {
                let [bytes @ .., flags] = to_exact_array::<25>(tag, value)?;
                let mut trace = TraceContext { trace_id: [0; 16], span_id: [0; 8], flags };
                trace.trace_id.copy_from_slice(&bytes[..16]);
                trace.span_id.copy_from_slice(&bytes[16..]);
                set_once(tag, &mut self.trace, trace)
            }
            TAG_STREAM => {
                let [a, b, c, d, seq @ ..] = to_exact_array::<8>(tag, value)?;
                let place = (u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes(seq));
                set_once(tag, &mut parts.place, place)
            }
            TAG_DEADLINE => set_once(
                tag,
                &mut self.deadline_ms,
                u32::from_le_bytes(to_exact_array(tag, value)?),
            ),
            TAG_BEGIN => {
                let [kind, total @ ..] = to_exact_array::<5>(tag, value)?;
                let msg_type = MessageType::try_from(kind)?;
                if msg_type.is_part() {
                    return Err(WireError::Tlv {
                        tag,
                        reason: "chunks a part of a chunked message",
                    });
                }
                let begin = StreamRole::Begin { msg_type, total: u32::from_le_bytes(total) };
                set_once(tag, &mut parts.role, begin)
            }
            TAG_END => match to_exact_array(tag, value)? {
                [status @ 0..=1] => {
                    set_once(tag, &mut parts.role, StreamRole::End { aborted: status == 1 })
                }
                _ => Err(WireError::Tlv { tag, reason: "has an unknown status" }),
            },
            odd if odd % 2 == 1 => Err(WireError::UnknownTlv { tag: odd }),
            _ => Ok(()),
        }
    }
}

fn to_exact_array<const N: usize>(tag: u8, value: &[u8]) -> Result<[u8; N], WireError> {
    value.try_into().map_err(|_| WireError::Tlv { tag, reason: "has another length" })
}

fn set_once<T>(tag: u8, place: &mut Option<T>, value: T) -> Result<(), WireError> {
    match place.replace(value) {
        None => Ok(()),
        Some(_) => Err(WireError::Tlv { tag, reason: "comes twice" }),
    }
}

/// Patches the payload length and payload checksum into an encoded header, then updates the header checksum.
pub(crate) fn patch_payload_fields(header: &mut [u8], payload_len: u32, payload_crc: u32) {
    if let Some(fixed) = header.first_chunk_mut::<MIN_HEADER_SIZE>() {
        fixed[4..8].copy_from_slice(&payload_len.to_le_bytes());
        fixed[12..].copy_from_slice(&payload_crc.to_le_bytes());
        seal(header);
    }
}

/// Computes the checksum of an encoded header, and stores it in the header.
pub(crate) fn seal(header: &mut [u8]) {
    let sum = header_checksum(header);
    if let Some(place) = header.get_mut(8..12) {
        place.copy_from_slice(&sum.to_le_bytes());
    }
}

/// CRC-32C of a header of at least 16 bytes, with 0 in place of its own checksum.
#[inline]
fn header_checksum(header: &[u8]) -> u32 {
    if let [a, b, c, d, e, f, g, h, _, _, _, _, i, j, k, l] = *header {
        return crc32c_of_fixed([a, b, c, d, e, f, g, h], [i, j, k, l]);
    }
    let mut sum = Crc32c::default();
    sum.update(header.get(..8).unwrap_or_default());
    sum.update(&[0; 4]);
    sum.update(header.get(12..).unwrap_or_default());
    sum.sum()
}

#[derive(Default)]
struct StreamFields {
    place: Option<(u32, u32)>,
    role: Option<StreamRole>,
}

impl StreamFields {
    fn into_stream_part(self, msg_type: MessageType) -> Result<Option<StreamPart>, WireError> {
        let role = match (msg_type, self.role) {
            (MessageType::StreamBegin, Some(role @ StreamRole::Begin { .. }))
            | (MessageType::StreamEnd, Some(role @ StreamRole::End { .. })) => Some(role),
            (MessageType::StreamChunk, None) => Some(StreamRole::Chunk),
            (_, None) if !msg_type.is_part() => None,
            _ => return Err(WireError::Tlv { tag: TAG_BEGIN, reason: "contradicts the type" }),
        };
        match (self.place, role) {
            (Some((id, seq)), Some(role)) => Ok(Some(StreamPart { id, seq, role })),
            (None, None) => Ok(None),
            _ => Err(WireError::Tlv { tag: TAG_STREAM, reason: "contradicts the type" }),
        }
    }
}

/// Converts the length of a header or of one of its fields to `u8`. The length always fits, because a header with all its fields is far
/// shorter than 255 bytes. A test checks that.
fn narrow(len: usize) -> u8 {
    u8::try_from(len).unwrap_or(u8::MAX)
}

struct Writer<'a> {
    bytes: &'a mut [u8; MAX_HEADER_SIZE],
    at: usize,
}

impl Writer<'_> {
    fn put(&mut self, value: &[u8]) {
        let end = self.at + value.len();
        if let Some(place) = self.bytes.get_mut(self.at..end) {
            place.copy_from_slice(value);
            self.at = end;
        }
    }

    fn put_field(&mut self, tag: u8, value: &[&[u8]]) {
        let len: usize = value.iter().map(|part| part.len()).sum();
        self.put(&[tag, narrow(len)]);
        for part in value {
            self.put(part);
        }
    }
}
