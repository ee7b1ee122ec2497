//! Bundles: models, images and packages in one tar stream in the OCI image layout. `docs/internals/bundle-format.md` describes the bytes.
//!
//! ```text
//!   tar --> EntryReader --> BundleReader --> BundleContents --> BundledArtifact --> paths, fields and documents for a mirror
//!   BundledArtifact --> LayoutWriter --> BundleContents --> tar
//! ```
mod archive;
mod artifact;
mod error;
pub mod hub;
mod layout;
pub mod npm;
pub mod pypi;
mod reader;
mod writer;

pub use archive::{END_OF_ARCHIVE, EntryName, EntryReader, EntryStep, first_block, padding};
pub use artifact::{BundleBlob, BundleKind, BundledArtifact, BundledFile, encoded_path};
pub use error::BundleError;
pub use layout::{BundleContents, ImageParts, ImportMode, MAX_DOCUMENT_BYTES, check_marker};
pub use reader::{BundleReader, BundleStep};
pub use writer::LayoutWriter;
