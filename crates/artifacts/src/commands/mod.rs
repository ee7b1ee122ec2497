//! The operator's commands that take several steps, on a node or in its cluster. The program only reads their arguments and checks rights.
//!
//! | file | command |
//! |---|---|
//! | `purge.rs` | purges, which also take their paths out of keeps |
//! | `remove.rs` | `rm` |
//! | `export.rs`, `locked.rs` | `export`, by names and by lock files |
//! | `names.rs` | the names that commands take |
mod export;
mod locked;
mod names;
mod purge;
mod remove;

pub use export::{ExportRequest, PreparedExport};
pub use names::no_match_text;
pub use remove::ArtifactRemoval;
