//! Errors of encoding and decoding.
use straightway_buffer::BufferError;
use thiserror::Error;

/// Why a message could not be encoded or decoded. Each error message says what failed and what to do about it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The message is shorter than its header or length fields say.
    #[error("the message has {found} bytes, but needs at least {needed}; it was truncated")]
    Truncated {
        /// Bytes that were needed.
        needed: usize,
        /// The number of bytes available.
        found: usize,
    },
    /// The bytes do not begin with a message header.
    #[error("the bytes are not a message ({reason}); check which protocol the peer uses")]
    NotAMessage {
        /// Why the bytes are not a header.
        reason: &'static str,
    },
    /// The sender's build uses a different rkyv archive format from this build.
    #[error(
        "the archive has format {found:#04x}, but this build reads {expected:#04x}; use JSON with this peer"
    )]
    Format {
        /// The sender's format byte.
        found: u8,
        /// This build's format byte.
        expected: u8,
    },
    /// The type is not in the registry.
    #[error("type {id:#010x} is not registered here; update this side, or use JSON")]
    UnknownType {
        /// The type's id.
        id: u32,
    },
    /// The type is known, but not in this version.
    #[error(
        "version {version} of {name} is not known here (this side has {known}); update this side, or use JSON"
    )]
    UnknownVersion {
        /// The name of the type.
        name: &'static str,
        /// The version that was received.
        version: u16,
        /// The version that this side writes.
        known: u16,
    },
    /// The message has another type than the requested one.
    #[error("the message is a {found}, not a {wanted}")]
    WrongType {
        /// The type of the message.
        found: &'static str,
        /// The requested type.
        wanted: &'static str,
    },
    /// The bytes are not a valid value of the type, or nest deeper than [`MAX_DEPTH`](crate::MAX_DEPTH) allows.
    #[error("the {len} bytes are not a valid {name}; they were damaged, or have another type")]
    Invalid {
        /// The name of the type.
        name: &'static str,
        /// Length of the invalid input in bytes.
        len: usize,
    },
    /// The payload cannot be read in place, but may be valid.
    #[error("the payload is {what}, which cannot be read in place; open the envelope instead")]
    NotInPlace {
        /// What prevents reading in place: `"compressed"` or `"JSON"`.
        what: &'static str,
    },
    /// The text is not valid JSON of the type.
    #[error("the text is not a valid {name}: {reason}")]
    Json {
        /// The name of the type.
        name: &'static str,
        /// The error message from the JSON library.
        reason: String,
    },
    /// The buffer is too small.
    #[error("the value does not fit into a buffer of {capacity} bytes; take a larger one")]
    Full {
        /// The buffer's capacity.
        capacity: usize,
    },
    /// The value is larger than messages may be.
    #[error("the message has more than {limit} bytes; split it, or raise the limit")]
    TooLarge {
        /// The size limit in bytes.
        limit: usize,
    },
    /// Two registrations contradict each other.
    #[error("{name} cannot be registered: {reason}")]
    Registration {
        /// The type or alias.
        name: String,
        /// Why the registration was rejected.
        reason: &'static str,
    },
    /// Compression or decompression failed.
    #[error("the {what} could not be {act}; it was damaged, or made with another dictionary")]
    Compression {
        /// A name for the data concerned, used in the error message.
        what: &'static str,
        /// The operation that failed.
        act: &'static str,
    },
    /// No buffer is available.
    #[error("no buffer is available for the message")]
    Buffer(#[from] BufferError),
}
