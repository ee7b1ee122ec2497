//! Errors of buffers and pools.
use thiserror::Error;

/// An error of a buffer or a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum BufferError {
    /// The pool has reached its memory limit, and the request either could not wait for a free buffer or timed out.
    #[error(
        "{existing} bytes of buffers exist and the pool's limit is {limit}; return some, or raise the limit"
    )]
    Exhausted {
        /// The total size of the pool's buffers, both in use and idle, in bytes.
        existing: usize,
        /// The pool's limit in bytes.
        limit: usize,
    },
    /// The system has no memory left, or the size is beyond what it can address.
    #[error("no memory for a buffer of {len} bytes; free some, or ask for less")]
    OutOfMemory {
        /// Bytes that were asked for.
        len: usize,
    },
    /// The requested length exceeds the space available in the buffer.
    #[error(
        "a length of {len} is beyond the buffer's capacity of {capacity} bytes; take a larger buffer"
    )]
    BeyondCapacity {
        /// The requested length in bytes.
        len: usize,
        /// The space available for the operation, in bytes.
        capacity: usize,
    },
    /// The configuration has no size class larger than 0 bytes.
    #[error("a pool without size classes; name at least one size above 0")]
    NoClasses,
    /// The alignment is not a power of two.
    #[error("an alignment of {align} bytes; give a power of two")]
    BadAlignment {
        /// The requested alignment in bytes.
        align: usize,
    },
    /// The requested position is past the end of the data written so far.
    #[error("position {position} is beyond the {len} bytes that were written; write them first")]
    BeyondWritten {
        /// The requested position, in bytes from the start.
        position: usize,
        /// Bytes that were written.
        len: usize,
    },
}
