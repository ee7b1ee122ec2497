//! The keys of all objects in order, for lists and for purges by prefix or tag.
//!
//! [`KeyIndex`] stores only *names*: keys, and tags paired with a key hash. Moving or removing an object needs no update, because callers
//! look up each result in the cache's hash index. The names of removed objects are dropped when sorted runs are merged.
//!
//! ```text
//! add -> newest set -> full sets -> runs -> merged runs          fresh, run, plan, worker
//!        (in memory)                (blobs of the cache)
//! scan: all of these, merged on the way                          cursor, recent, merge, scan
//! ```
//! The key index is *either complete or unavailable*. A crash, corruption or a burst of stores can leave entries missing. Scans are then
//! refused, and callers walk the hash index instead, until a [`collect::RebuildPass`] has restored the entries.
mod blobs;
mod block;
mod collect;
mod cursor;
mod fresh;
mod index;
mod list;
mod merge;
mod name;
mod plan;
mod recent;
mod run;
mod scan;
mod state;
mod worker;

pub(crate) use blobs::{BlobStore, ObjectLookup};
pub(crate) use index::KeyIndex;

#[cfg(test)]
mod tests;
