//! What only packages need.
//!
//! | file | job |
//! |---|---|
//! | `versions.rs` | derives the stored versions from the keys of a package |
//! | `withdrawals.rs`, `memory.rs` | find the files that later pages no longer list |
//! | `warm.rs` | lists the responses that clients need for a version |
//! | `pages.rs` | reads the pages that describe a version, for a bundle or a record |
pub(crate) mod memory;
pub(crate) mod pages;
pub(crate) mod versions;
pub(crate) mod warm;
pub(crate) mod withdrawals;
