//! Bundles: models, images and packages in one tar stream in the OCI image layout. `docs/internals/bundle-format.md` describes the bytes.
//!
//! ```text
//!   tar --> EntryReader --> BundleReader --> BundleContents --> ArtifactRecord
//!   ArtifactRecord --> LayoutWriter --> BundleContents --> tar
//! ```
mod archive;
mod blob;
mod checks;
mod descriptor;
mod earlier;
mod error;
mod images;
mod layout;
mod limits;
mod reader;
mod superseded;
mod writer;

pub use archive::{END_OF_ARCHIVE, EntryName, EntryReader, EntryStep, first_block, padding};
pub use blob::BundleBlob;
pub use earlier::{EarlierFile, ReusedBlob};
pub use error::BundleError;
pub use layout::{BundleContents, ImageParts, ImportMode, check_marker};
pub use limits::{MAX_BUNDLE_FILES, MAX_DOCUMENT_BYTES, MAX_VERSION_FILES, check_document_len};
pub use reader::{BundleReader, BundleStep};
pub use superseded::SupersededFiles;
pub use writer::{AbsentBlobs, LayoutPart, LayoutWriter};
