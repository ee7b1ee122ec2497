//! Validators of stored objects (RFC 9110 §8.8), and conditional requests (§13).
//!
//! These are pure functions, used for responses, object writes and the event feed. *Does not know:* the cache's files, clocks.
pub mod etag;

pub use straightway_caching::conditional;
