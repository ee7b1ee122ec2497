#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! ```text
//!   path --> Preset::locate --> UpstreamLocation --> Preset::classify --> Resource --> class, digest, rewriting
//!                                                                            |
//!                                                                            +--> PackageKind::search_in --> what the index says about a file
//! ```
//! A preset holds the rules for mirroring one kind of service. To add one, create a file in `kinds/` and an entry in [`PRESETS`]. Most
//! presets need only [`Preset::about`], [`Preset::family`], [`Preset::client_setup`] and [`Preset::classify`].
#![forbid(unsafe_code)]

pub mod bundle;
mod checksum;
mod client_setup;
mod description;
mod digest;
mod document;
mod entry;
mod installs;
mod kind;
mod kinds;
mod lfs;
pub mod lock;
mod name;
pub mod package;
mod path;
mod preset;
pub mod push;
mod read_only;
pub mod record;
mod releases;
mod resource;
mod sha256;
mod subject;
#[cfg(test)]
mod tests;
mod ties;

// The helpers in `tests` name the crate as its users do.
#[cfg(test)]
extern crate self as straightway_mirrors;

pub use checksum::{Checksum, ChecksumAlgorithm};
pub use client_setup::{ClientSetting, ClientSetup, ClientToken, LoginFile};
pub use description::{Description, DescriptionReader, Readme};
pub use digest::{Algorithm, Digest, Hasher};
pub use document::{DocumentError, DocumentFilter, LinkMap, RepodataFormat, Rewrite, Rewriter};
pub use installs::{AuditedFiles, Guess, GuessedContent, InstallItem, InstallPlan, InstallRules};
pub use kinds::conda::repodata::RepodataRewriter;
pub use kinds::hub::api::{
    FileTable, HubQuery, HubRepository, HubRequest, ListError, ListedFile, ListingScanner,
    SortedFiles, TableRow, is_linked_file, list_overrides, raw_pointer, raw_to_resolve_path,
};
pub use kinds::hub::card::read_card_description;
pub use kinds::hub::lfs::LfsBatchResponse;
pub use kinds::hub::paths::is_commit;
pub use kinds::npm::audit::Audit;

pub use kinds::hub::xet::{
    HIDE_XET, XET_CHUNK_BYTES, XET_FOLDER, XET_THRESHOLD_BYTES, XetFile, XetRequest, XetRevision,
    XetTermLayout, announce_xet, chunk_header,
};
pub use kinds::oci::description::read_image_description;
pub use kinds::oci::manifest::{ImageDescriptor, ImageManifest, ImagePlatform};
pub use kinds::{PRESETS, find_preset};
pub use lfs::{LFS_JSON, LfsBatch, LfsObject};
pub use name::NameError;
pub use preset::{
    AddRows, ArtifactName, Client, DocumentNeed, Family, FetchPlan, FetchStep, FilteredList,
    FurtherDocument, IndexInputs, NameDoubt, OpenStored, Origin, PackageKind, PathRole, PlainFiles,
    PlannedFile, Preset, PresetInfo, ReadDocuments, ReadSeek, ReleaseRules, SelectError,
    SelectedFile, Selection, SharedIndex, SigningKey, UpstreamLocation, UpstreamService,
    VersionList, WantedVersion, WrittenDocument, WrittenDocuments, WrittenIndex,
};
pub use read_only::ReadOnlyPost;
pub use releases::{
    IndexEntry, IndexPath, IndexReader, ReleaseDate, ReleaseRow, ReleaseTable, Search, parse_time,
};
pub use resource::{FreshnessClass, Resource, StorageForm};
pub use sha256::Sha256;
pub use subject::RequestedArtifact;
pub use ties::{IndexRelations, IndexedFile, PathAction};
