//! Writing objects: small ones in shared blocks, large ones in parts, and the cache's own blobs.
//!
//! The first 64 KiB of a body gather in a pooled buffer (`object.rs`). `pack.rs` packs a shorter body with others, and writes whole
//! blocks. A longer body goes to `parts.rs`, and its metadata follows once length and digest are known. The committer then journals the
//! change, flushes the journal if losing the change could bring back older bytes, and only then makes the change visible.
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
pub(crate) mod twins;

pub(crate) use side::WriteContext;
