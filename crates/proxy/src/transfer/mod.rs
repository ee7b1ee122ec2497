//! A response on its way from the origin into the cache, as its readers see it.
pub(crate) mod purge_mark;
pub(crate) mod shared_body;
