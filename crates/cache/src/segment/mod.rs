//! Segments: runs of regions that are filled, pinned and freed as one.
mod contents;
mod free;
mod last_hits;
pub(crate) mod pin;
pub(crate) mod reserve;
pub(crate) mod space;
