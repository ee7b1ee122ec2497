//! The way of a body to one client. If the origin would have sent all of it, the client gets all of it.
//!
//! A [`reader`] takes the bytes from the cache or a shared transfer for as long as it can. After that it goes on from the origin at its
//! own offset, by an [`OriginStream`](super::origin_stream::OriginStream).
pub(crate) mod reader;
pub(crate) mod stream;
mod way;
