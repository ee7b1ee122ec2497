//! Delivers a body to one client. The client gets the complete body whenever the origin would have sent it.
//!
//! A [`reader`] reads from the cache or a shared transfer for as long as possible. It then resumes from the origin at its current offset,
//! using an [`OriginStream`](super::origin_stream::OriginStream).
pub(crate) mod reader;
pub(crate) mod stream;
mod way;
