#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! ```text
//!   path --> Preset::locate --> Place --> Preset::classify --> Resource --> class, digest, rewriting
//!                                                                 |
//!                                                                 +--> Preset::lookups --> what the index says about a file
//! ```
//! A preset holds the rules for mirroring one kind of service. To add one, create a file in `presets/` and an entry in [`PRESETS`]. Most
//! presets need only [`Preset::about`], [`Preset::client_setting`] and [`Preset::classify`].
#![forbid(unsafe_code)]

pub mod bundle;
mod digest;
mod document;
mod entry;
mod hub;
mod hub_path;
mod kind;
mod lfs;
mod lookup;
mod manifest;
mod name;
mod preset;
mod presets;
mod project_page;
pub mod record;
mod resource;
mod subject;
mod ties;
mod xet;

pub use digest::{Algorithm, Digest, Hasher};
pub use document::{DocumentError, DocumentFilter, LinkMap, Rewrite, Rewriter};
pub use hub::{
    HubQuestion, HubRepository, HubRequest, ListError, ListSearch, ListedFile, SortedFiles,
    file_of_raw, raw_pointer,
};
pub use lfs::{GitPost, LFS_JSON, LfsBatch, LfsLinks, LfsObject};
pub use lookup::{Entry, Lookup, Search};
pub use manifest::{ImageManifest, ImagePart, ImagePlatform};
pub use name::{ArtifactName, NameError};
pub use preset::{About, Client, Origin, Place, Preset, Service};
pub use presets::{PRESETS, named};
pub use project_page::ProjectFile;
pub use resource::{Class, Form, Resource};
pub use subject::Subject;
pub use ties::{IndexMember, NodeDuty, PathTies};
pub use xet::{
    HIDE_XET, TermLayout, XET_CHUNK_BYTES, XET_FOLDER, XET_FROM, XetFile, XetRequest, XetRevision,
    announce_xet, chunk_header,
};
