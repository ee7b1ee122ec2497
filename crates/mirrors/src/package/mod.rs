//! Describes a team's own wheels, source archives and npm tarballs by their content, and reads the requests that upload them.
//!
//! ```text
//!   a request's body --> Upload --> an archive --> ArtifactRecord --> BundleContents
//! ```
//! The functions read from the caller's readers, so they block if those do.
mod describe;

pub use crate::kinds::npm::upload::document::read_npm_upload;
pub use crate::kinds::npm::upload::tarball::describe_by_tarball;
pub use crate::kinds::pypi::upload::form::read_python_upload;
pub use crate::preset::uploads::archive::{SIGNATURE_BYTES, SeekRead, is_package_file};
pub use crate::preset::uploads::error::{ArchiveFault, PackageError};
pub use crate::preset::uploads::upload::Upload;
pub use describe::{bundle_of_packages, describe_package};
