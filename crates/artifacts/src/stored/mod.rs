//! What the caches hold of a version, and how to read it. The three families and the [inventory](crate::inventory) build on this.
//!
//! | file | job |
//! |---|---|
//! | `artifact.rs` | [`Artifact`]: one stored version |
//! | `repository.rs`, `kept.rs` | the keys, records and keeps of one repository |
//! | `tags.rs` | where the branches and tags of records lead |
//! | `files.rs` | how much of a file is stored |
//! | `batch.rs` | the questions to the caches, for many repositories together |
//! | `caches.rs` | this node's cache and those of the other members, which the proxy probes |
//! | `reader.rs`, `source_file.rs`, `pieces.rs` | read stored files, into memory or into a bundle |
pub(crate) mod artifact;
pub(crate) mod batch;
pub(crate) mod caches;
pub(crate) mod files;
pub(crate) mod kept;
pub(crate) mod pieces;
pub(crate) mod reader;
pub(crate) mod repository;
pub(crate) mod source_file;
pub(crate) mod tags;

pub(crate) use artifact::Attestation;
pub use artifact::{Artifact, ArtifactDocument, ArtifactFile, Attachment, MissingReason};
pub use caches::MissingMember;
pub use kept::{Holdings, KeptResponse, KeptVersion};
pub use pieces::BundlePiece;
