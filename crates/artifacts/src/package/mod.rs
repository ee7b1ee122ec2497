//! What only packages need.
//!
//! | file | job |
//! |---|---|
//! | `versions.rs` | derives the stored versions from the keys of a package |
//! | `withdrawals.rs`, `memory.rs` | find the files that later pages no longer list |
//! | `warm.rs` | lists the responses that clients need for a version |
//! | `plain.rs` | the same for a version whose files a lock names |
//! | `rows.rs` | reads the rows of such files from the indexes of many packages |
//! | `pages.rs` | reads the pages that describe a version, for a bundle or a record |
pub(crate) mod memory;
pub(crate) mod pages;
pub(crate) mod plain;
pub(crate) mod rows;
pub(crate) mod versions;
pub(crate) mod warm;
pub(crate) mod withdrawals;
