//! Describes a team's own wheels, source archives and npm tarballs by their content, and reads the requests that upload them.
//!
//! ```text
//!   a request's body --> Upload --> an archive --> ArtifactRecord --> BundleContents
//! ```
//! The functions read from the caller's readers, so they block if those do.
mod describe;

pub use crate::preset::uploads::account::{AccountRequest, MAX_ACCOUNT_BYTES, unpack_account_body};
pub use crate::preset::uploads::archive::{
    SIGNATURE_BYTES, SeekRead, has_package_ending, is_package_file, is_tar,
};
pub use crate::preset::uploads::error::{ArchiveFault, PackageError};
pub use crate::preset::uploads::reader::{
    ArchiveDescriber, LabelRead, PackageWrite, Submission, UploadReader, UploadRequest,
};
pub use crate::preset::uploads::search::PackageSearch;
pub use crate::preset::uploads::upload::Upload;
pub use describe::{bundle_of_packages, describe_package, describe_upload, read_metadata};
