//! The models, images and packages that the mirrors hold.
//!
//! Records, stored lists and manifests say what a version consists of. Only the caches say what is there:
//!
//! ```text
//! service     the keys of all caches, by repository --> models, images, packages --> Artifact --> removal
//! losses      what the keeps name besides, which is lost
//! tags        where the branches and tags of records lead
//! batch       their questions, for many repositories together
//! caches      this node's cache and those of the other members, which the proxy probes
//! ```
//! All of it blocks, so it runs on a thread of its own.
mod aliases;
mod artifact;
mod batch;
mod caches;
mod files;
mod images;
mod kept;
mod losses;
mod models;
mod packages;
mod removal;
mod repository;
mod service;
mod tags;

pub(crate) use aliases::AliasSearch;
pub use artifact::{Artifact, ArtifactDocument, ArtifactFile, Attachment, MissingReason};
pub use caches::MissingMember;
pub(crate) use caches::SiteCaches;
pub use kept::{Holdings, KeptResponse, KeptVersion};
pub use removal::{RecordRemoval, RemovalPlan};
pub(crate) use service::LastPulls;
pub use service::{FileState, Inventory};
