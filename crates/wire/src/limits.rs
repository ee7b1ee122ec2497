//! Limits of sizes.

/// Payloads longer than this many bytes are sent in chunks by default. [`Segments::with_threshold`](crate::Segments::with_threshold)
/// overrides it.
pub const LARGE_MESSAGE_THRESHOLD: usize = 64 * 1024;
/// Whether a payload of this length is sent in chunks with the default threshold.
#[inline]
pub const fn should_stream(len: usize) -> bool {
    len > LARGE_MESSAGE_THRESHOLD
}

/// All headers are shorter than this, because their length has to fit into one byte.
pub const MAX_HEADER_SIZE: usize = 256;
/// Maximum payload size of one chunk of a large message, in bytes.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// Default limit for the length of a message.
pub const DEFAULT_MAX_MESSAGE: u32 = 16 << 20;
/// The upper bound for the configurable message size limit, [`Limits::max_message`].
pub const MAX_MAX_MESSAGE: u32 = 100 << 20;

/// Limits on the memory that one connection can use at its receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Largest payload of a message, chunked or not; at most [`MAX_MAX_MESSAGE`].
    pub max_message: u32,
    /// Maximum number of chunked messages that may be incomplete at the same time.
    pub max_streams: usize,
    /// Maximum total bytes of all incomplete chunked messages together.
    pub max_stream_bytes: usize,
    /// Maximum number of received bytes that may wait unparsed.
    pub max_backlog: usize,
}

impl Limits {
    /// Returns these limits with `max_message` capped at [`MAX_MAX_MESSAGE`].
    pub(crate) fn clamped(self) -> Self {
        Self { max_message: self.max_message.min(MAX_MAX_MESSAGE), ..self }
    }

    /// Creates limits that suit messages of up to `max_message` bytes.
    pub fn for_messages(max_message: u32) -> Self {
        let max_message = max_message.min(MAX_MAX_MESSAGE);
        let bytes = max_message as usize;
        Self {
            max_message,
            max_streams: 4,
            max_stream_bytes: 2 * bytes,
            max_backlog: bytes.max(LARGE_MESSAGE_THRESHOLD) * 2,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::for_messages(DEFAULT_MAX_MESSAGE)
    }
}
