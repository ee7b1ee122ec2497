//! Describes a team's own wheels, source archives and npm tarballs by their content, and reads the requests that upload them.
//!
//! ```text
//!   a request's body --> Upload --> an archive --> ArtifactRecord --> BundleContents
//! ```
//! The functions read from the caller's readers, so they block if those do.
mod archive;
mod describe;
mod error;
mod form;
mod npm;
mod npm_upload;
mod python;
mod upload;

pub use archive::{SIGNATURE_BYTES, SeekRead, is_package_file};
pub use describe::{bundle_of_packages, describe_package};
pub use error::{ArchiveFault, PackageError};
pub use form::read_python_upload;
pub use npm::describe_by_tarball;
pub use npm_upload::read_npm_upload;
pub use upload::Upload;
