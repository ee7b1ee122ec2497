//! The objects of a node outside a cluster: all of them are in its cache.
mod list;
mod read;
mod write;

pub(super) use read::{LocalObjects, map_read_error};
pub(super) use write::LocalPut;
