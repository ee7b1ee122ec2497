//! Packet buffers of 256, 512 and 1500 bytes as `BytesMut`. Each thread keeps up to 32 of each size.
//!
//! For code that builds into [`BytesMut`](bytes::BytesMut). Threads share nothing here, so nothing is locked: a buffer that is dropped
//! on another thread stays there.
//!
//! ```
//! use straightway_buffer::packet::take_buffer;
//!
//! let mut buffer = take_buffer(300);
//! buffer.extend_from_slice(b"straightway");
//! ```
mod by_value;
mod pool;

pub use by_value::{get_buffer, return_buffer};
pub use pool::{PER_CLASS, PacketBuffer, SIZES, stats, take_buffer};
