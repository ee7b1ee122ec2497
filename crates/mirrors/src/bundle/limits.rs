//! The limits of bundles, which follow from [`MAX_VERSION_FILES`].
use super::error::BundleError;

/// The number of files up to which a version can be kept, exported and imported.
pub const MAX_VERSION_FILES: usize = 250_000;
/// Maximum length of an index, manifest or configuration. It has room for each file of a version, with a name of 256 bytes.
pub const MAX_DOCUMENT_BYTES: u64 = (MAX_VERSION_FILES as u64 * 512).next_power_of_two();
/// Maximum total length of a bundle's documents. The largest version needs two, and as much again for the lists of an update.
pub(super) const MAX_TOTAL_BYTES: u64 = 4 * MAX_DOCUMENT_BYTES;
/// Maximum total number of files, folders and tags in a bundle's artifacts. A shared manifest counts once for each reference to it.
pub const MAX_BUNDLE_FILES: usize = 4 * MAX_VERSION_FILES;
/// Maximum number of headers in an archive, which has documents beside its files.
pub(super) const MAX_HEADERS: usize = MAX_BUNDLE_FILES + MAX_VERSION_FILES;

pub(super) const TOO_MANY_FILES: BundleError =
    BundleError::Limit(MAX_BUNDLE_FILES as u64, "files and folders");
pub(super) const TOO_MANY_BYTES: BundleError =
    BundleError::Limit(MAX_TOTAL_BYTES >> 20, "MiB of manifests and configurations");

/// Returns `len` if a document may be that long.
pub fn check_document_len(len: u64) -> Result<usize, BundleError> {
    let error =
        BundleError::Limit(MAX_DOCUMENT_BYTES >> 20, "MiB in one index, manifest or configuration");
    usize::try_from(len).ok().filter(|_| len <= MAX_DOCUMENT_BYTES).ok_or(error)
}
