//! Validators of stored objects (RFC 9110 §8.8) and the conditions that requests make of them (§13).
//!
//! Pure functions, used by the answers, by the objects' writers and by the feed. *Does not know:* the cache's files, clocks.
pub mod etag;

pub use straightway_caching::conditional;
