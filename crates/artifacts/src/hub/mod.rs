//! What only the models of a hub need.
//!
//! | file | job |
//! |---|---|
//! | `versions.rs` | derives the stored commits from the keys of a repository |
//! | `aliases.rs` | finds the former names of renamed models |
//! | `warm.rs`, `kept_files.rs` | list the responses that clients need for a commit |
//! | `needs.rs`, `bases.rs` | the repositories that a model depends on, and the commits that `prune` must therefore retain |
//! | `card.rs` | the licence and the task of a model, for the dashboard |
pub(crate) mod aliases;
pub(crate) mod bases;
mod card;
mod kept_files;
pub(crate) mod needs;
pub(crate) mod versions;
pub(crate) mod warm;

pub use card::ModelCard;
