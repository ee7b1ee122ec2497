//! The operator's multi-step commands, on a node or cluster. Each command makes at most one ledger change, apart from the lease that
//! protects its files while it runs. The binary only parses the arguments and checks permissions.
//!
//! | file | command |
//! |---|---|
//! | `import.rs`, `own.rs` | `import`, and its rules for own names |
//! | `keep.rs` | `POST /api/keeps`, and the commit of each command that adds files |
//! | `choices.rs` | the files that are kept for a branch or tag |
//! | `records.rs` | the records of stored versions, and `POST /api/choices` |
//! | `chores.rs` | the changes that a node makes by itself |
//! | `withdrawals.rs` | the notes that a service has withdrawn files |
//! | `purge.rs`, `kept_names.rs` | purges, and the kept artifacts that they take |
//! | `remove.rs` | `rm` |
//! | `tag.rs` | `tag` |
//! | `prune/` | `prune` |
//! | `export.rs`, `locked.rs` | `export`, by names and by lock files |
//! | `verify.rs`, `verify_report.rs` | `verify` |
//! | `confirm.rs` | `confirm` |
//! | `card.rs` | the licence and the task of a model, for the dashboard |
//! | `names.rs` | the names that commands take |
mod card;
mod choices;
mod chores;
mod confirm;
mod export;
mod import;
mod keep;
mod kept_names;
mod locked;
mod names;
mod own;
mod prune;
mod purge;
mod records;
mod remove;
mod tag;
mod verify;
mod verify_report;
mod withdrawals;

pub use card::ModelCard;
pub use confirm::Confirmation;
pub use export::{ExportRequest, PreparedExport};
pub use import::{ImportPurpose, ImportRequest};
pub use kept_names::KeptNames;
pub use names::no_match_text;
pub use own::ImportRights;
pub use prune::{PruneReason, PruneReport, PruneRequest, PruneRow};
pub use remove::ArtifactRemoval;
pub use tag::{TagReport, TagRequest};
pub use verify::{Verification, VerifyProgress};
pub use verify_report::{CheckState, LedgerFinding, VerifiedArtifact, VerifiedFile, VerifyReport};
