//! Validators of stored objects (RFC 9110 §8.8), and conditional requests (§13).
//!
//! These are pure functions that access neither the cache's files nor a clock. They are used for responses, object writes and the event
//! feed.
pub mod etag;

pub use straightway_caching::conditional;
