//! Bodies: from an origin into the store, and from either of them to a client.
pub(crate) mod delivery;
pub(crate) mod fallback;
pub(crate) mod fill;
pub(crate) mod origin_stream;
pub(crate) mod progress;
pub(crate) mod service;
pub(crate) mod writer;
