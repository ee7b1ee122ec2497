//! The keys of all objects in order, for lists and for purges by prefix or tag.
//!
//! [`KeyIndex`] keeps *names* (keys, and tags with the hash of a key) and nothing else. Moves and removals need no work here,
//! because the caller looks up each name that it finds; names of removed objects are dropped when runs are merged.
//!
//! ```text
//! add -> newest set -> full sets -> runs -> merged runs          fresh, run, plan, worker
//!        (in memory)                (blobs of the cache)
//! scan: all of these, merged on the way                          cursor, recent, merge, scan
//! ```
//! *Either complete or unavailable.* If names are missing, because of a crash, damage, or too many stores at once, a scan is
//! refused and the caller walks over the index instead, until a [`collect::NameCollection`] has added what is missing.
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
