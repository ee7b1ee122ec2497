//! Bodies: from an origin into the store, and from either of them to a client.
//!
//! All bytes of an origin pass `origin_stream.rs`, which resumes and verifies them. `writer.rs` stores a body, `fill/` a large one, and
//! `delivery/` takes it to one client. A reader that falls behind reads from the disk, where the body stays pinned even through a
//! purge. Clients do not wait for the store, so the cache may delay it briefly to share writes to the device.
pub(crate) mod delivery;
pub(crate) mod fallback;
pub(crate) mod fill;
pub(crate) mod origin_stream;
pub(crate) mod progress;
pub(crate) mod service;
mod straggler;
pub(crate) mod writer;
