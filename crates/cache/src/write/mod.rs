//! Writing objects: small ones in shared blocks, large ones in parts, and the cache's own blobs.
pub(crate) mod blobs;
pub(crate) mod budget;
pub(crate) mod keeps;
pub(crate) mod object;
pub(crate) mod pack;
pub(crate) mod parts;
pub(crate) mod pending;
pub(crate) mod queue;
mod side;
pub(crate) mod tail;

pub(crate) use side::WriteSide;
