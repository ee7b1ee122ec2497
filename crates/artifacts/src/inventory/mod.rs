//! The models, images and packages that the mirrors hold.
//!
//! There is no catalogue that could disagree with the cache. Each answer is derived from the stored keys, lists and manifests:
//!
//! ```text
//! service     the keys of all caches, by repository --> models, images, packages --> Artifact --> removal
//! losses      what the keeps name besides, which is lost
//! batch       their questions, for many repositories together
//! caches      this node's cache and those of the other members, which the proxy probes
//! ```
//! All of it blocks, so it runs on a thread of its own.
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

pub use artifact::{Artifact, ArtifactDocument, ArtifactFile, MissingReason};
pub use caches::{Caches, MissingMember};
pub use kept::{KeepFinder, KeptResponse, KeptVersion};
pub use removal::RemovalPlan;
pub use service::{FileState, Inventory};
