//! The operator's multi-step commands, on a node or cluster. Each command makes at most one ledger change, apart from the lease that
//! protects its files while it runs. The binary only parses the arguments and checks permissions.
//!
//! Each command is a type, whose fields show what it can touch.
//!
//! | file | command |
//! |---|---|
//! | `import.rs`, `own.rs`, `replacement.rs` | `import`, its rules for own names, and the own files that an update replaces |
//! | `push/` | pushes of images, and their retention |
//! | `keep.rs` | `POST /api/keeps` |
//! | `commit.rs` | the commit of each command that adds files |
//! | `choices.rs` | the files that are kept for a branch or tag |
//! | `records.rs` | the records of stored versions |
//! | `chores.rs`, `evicted.rs` | the changes that a node makes by itself |
//! | `withdrawals.rs` | the notes that a service has withdrawn files |
//! | `purge.rs`, `cache_purge.rs`, `kept_names.rs` | purges, and the kept artifacts that they take |
//! | `remove.rs` | `rm` |
//! | `tag.rs` | `tag` |
//! | `labels.rs` | the tags and deprecations of own packages |
//! | `prune/` | `prune` |
//! | `export.rs`, `locked.rs` | `export`, by names and by lock files |
//! | `verify.rs`, `verify_report.rs` | `verify` |
//! | `confirm.rs` | `confirm` |
mod cache_purge;
mod choices;
mod chores;
mod commit;
mod confirm;
mod evicted;
mod export;
mod import;
mod keep;
mod kept_names;
mod labels;
mod locked;
mod own;
mod prune;
mod purge;
mod push;
mod records;
mod remove;
mod replacement;
mod tag;
mod verify;
mod verify_report;
mod withdrawals;

pub(crate) use cache_purge::CachePurger;
pub use choices::Choices;
pub(crate) use chores::Chores;
pub(crate) use commit::KeepCommitter;
pub use confirm::{Confirmation, Confirmer};
pub(crate) use evicted::EvictedVersions;
pub use export::{ExportRequest, Exporter, PreparedExport};
pub use import::{ImportPurpose, ImportRequest, Importer};
pub use keep::KeepMaker;
pub use kept_names::KeptNames;
pub use labels::LabelEditor;
pub use own::{ImportRights, OwnNames};
pub use prune::{PruneReason, PruneReport, PruneRequest, PruneRow, Pruner};
pub use purge::Purger;
pub use push::{Manifests, PushTarget, PushedBytes, PushedManifest, Pusher, Uploads};
pub(crate) use records::RecordWriter;
pub use remove::{ArtifactRemoval, Remover};
pub use tag::{TagReport, TagRequest, Tagger};
pub use verify::{Verification, Verifier, VerifyProgress};
pub use verify_report::{CheckState, LedgerFinding, VerifiedArtifact, VerifiedFile, VerifyReport};
pub(crate) use withdrawals::WithdrawalRecorder;
