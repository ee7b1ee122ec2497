//! What only container images need.
//!
//! | file | job |
//! |---|---|
//! | `versions.rs` | derives the stored images from the keys of a repository |
//! | `warm.rs`, `kept_platforms.rs` | list the responses that clients need for an image |
//! | `layout.rs` | describes an image for a bundle or a record |
//! | `attestations.rs` | finds the attestations that an exported image lacks |
pub(crate) mod attestations;
mod kept_platforms;
pub(crate) mod layout;
mod parts;
pub(crate) mod versions;
pub(crate) mod warm;
