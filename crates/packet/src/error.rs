//! Errors of parsing, building, sending and capturing packets.
use thiserror::Error;

/// Why a packet could not be parsed, built, sent or captured.
///
/// `layer` is the protocol whose header was being read or written (`"ipv4"`, `"tcp option"`, `"overlay heartbeat"`).
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum PacketError {
    /// The input is shorter than the protocol requires.
    #[error("{layer}: {have} bytes where at least {needed} are needed; the packet is truncated")]
    Truncated {
        /// The protocol whose header is cut off.
        layer: &'static str,
        /// Minimum number of bytes required.
        needed: usize,
        /// Bytes that are available.
        have: usize,
    },
    /// A field holds a value that the protocol does not allow, or that contradicts another one.
    #[error("{layer}: {field} is {value}, which {rule}")]
    BadField {
        /// The protocol whose header has the field.
        layer: &'static str,
        /// The name of the field.
        field: &'static str,
        /// The field's value.
        value: u64,
        /// The rule that the value breaks, as the end of a sentence: `"must be 6"`.
        rule: &'static str,
    },
    /// The checksum does not match the bytes.
    #[error(
        "{layer}: the checksum is {found:#06x} and the bytes give {expected:#06x}; the packet was damaged on the way"
    )]
    Checksum {
        /// The protocol whose checksum is wrong.
        layer: &'static str,
        /// The checksum in the packet.
        found: u16,
        /// The checksum computed from the packet's bytes.
        expected: u16,
    },
    /// The data exceeds a protocol's size limit or the output buffer.
    #[error(
        "{layer}: {len} bytes, and it carries {max} at most; split them, or fragment the packet"
    )]
    TooLong {
        /// The protocol whose limit is exceeded.
        layer: &'static str,
        /// The data's length in bytes.
        len: usize,
        /// Maximum number of bytes that the layer can carry.
        max: usize,
    },
    /// No buffer is available, or none that is large enough.
    #[error(transparent)]
    Buffer(#[from] straightway_buffer::BufferError),
    /// The operating system refused an operation.
    #[error("{operation}: {source}")]
    Io {
        /// Text for the error message: which operation failed on what, and how to fix it.
        operation: String,
        /// The error of the system.
        source: std::io::Error,
    },
    /// The feature does not exist on this system.
    #[error("{what} does not exist on this system; {instead}")]
    Unsupported {
        /// The missing feature.
        what: &'static str,
        /// The alternative to use on this system.
        instead: &'static str,
    },
}
