//! Moves response bodies from an origin into the store, and from the origin or the store to a client.
//!
//! All bytes from an origin pass through `origin_stream.rs`, which resumes and verifies transfers. `writer.rs` stores a body, `fill/`
//! stores a large body in slices, and `delivery/` sends a body to one client. A reader that falls behind reads from the disk, where the
//! body stays pinned even after a purge. Clients do not wait for a body to be stored, so the cache may delay writes briefly to batch them.
pub(crate) mod delivery;
pub(crate) mod fallback;
pub(crate) mod fill;
pub(crate) mod origin_stream;
pub(crate) mod progress;
pub(crate) mod service;
mod straggler;
#[cfg(test)]
mod tests;
pub(crate) mod writer;
