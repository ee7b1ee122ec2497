//! Lists the models, images and packages that the mirrors have stored.
//!
//! Ledger records, stored file lists and manifests say which files a version consists of. Only the caches know which of those files are
//! stored:
//!
//! ```text
//! service     the keys of all caches, by repository --> models, images, packages --> Artifact --> removal
//! losses      what the keeps name besides, which is lost
//! tags        where the branches and tags of records lead
//! withdrawals which files later pages no longer list
//! batch       their questions, for many repositories together
//! caches      this node's cache and those of the other members, which the proxy probes
//! ```
//! All of this code blocks, so it runs on a separate thread.
mod aliases;
mod artifact;
mod batch;
mod caches;
mod files;
mod images;
mod kept;
mod losses;
mod memory;
mod models;
mod packages;
mod removal;
mod repository;
mod service;
mod tags;
mod withdrawals;

pub(crate) use aliases::AliasSearch;
pub use artifact::{Artifact, ArtifactDocument, ArtifactFile, Attachment, MissingReason};
pub use caches::MissingMember;
pub(crate) use caches::{SiteCaches, block_on_task};
pub use kept::{Holdings, KeptResponse, KeptVersion};
pub(crate) use memory::WithdrawalMemory;
pub use removal::{RecordRemoval, RemovalPlan};
pub(crate) use service::LastPulls;
pub use service::{FileState, Inventory};
pub(crate) use withdrawals::WITHDRAWN_WARNING;
