//! Reads the blob, the annotations and the image name from an OCI descriptor.
use oci_spec::image::{ANNOTATION_REF_NAME, Descriptor};

use super::archive::MAX_ENTRY_BYTES;
use super::blob::{BundleBlob, is_blob_digest};
use super::error::BundleError;
use super::images::full_name;
use crate::record::{ArtifactRecord, RecordKind};

/// The annotation in which `docker save` and containerd store an image's full name.
pub(super) const FULL_NAME_ANNOTATION: &str = "io.containerd.image.name";
/// The annotation that marks an own image. An image keeps its manifest, so it cannot have a media type for that.
pub(super) const OWN_ANNOTATION: &str = "vnd.straightway.own";

/// Creates a record, with no files yet, for the image that the `index.json` entry `root` describes. The name and tag come from the entry's
/// annotations. `version` is the image's digest.
pub(super) fn new_image_record(
    root: &Descriptor,
    version: String,
) -> Result<ArtifactRecord, BundleError> {
    let Some(reference) = name_of(root) else {
        return Err(BundleError::Unnamed(version));
    };
    let (name, digest) =
        reference.split_once('@').map_or((reference, None), |(name, digest)| (name, Some(digest)));
    if digest.is_some_and(|digest| digest != version) {
        return Err(BundleError::invalid_name("the name of another image", reference));
    }
    let (repository, tag) = match name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
        Some((repository, tag)) => (repository, Some(tag)),
        None => (name, digest.is_none().then_some("latest")),
    };
    let image = ArtifactRecord::new(RecordKind::Docker, repository.to_owned(), version);
    let is_own = annotation(root, OWN_ANNOTATION) == Some("true");
    Ok(ArtifactRecord { tags: tag.map(str::to_owned).into_iter().collect(), is_own, ..image })
}

pub(super) fn name_of(root: &Descriptor) -> Option<&str> {
    let name = match [FULL_NAME_ANNOTATION, ANNOTATION_REF_NAME].map(|name| annotation(root, name))
    {
        // Prefer the short name (`alpine`) if an export merely expanded it to the full name (`docker.io/library/alpine`). The mirrored
        // registry may have no `library/` namespace.
        [Some(full), Some(short)] if full == full_name(short) => Some(short),
        [full, short] => full.or(short),
    };
    // Ignore a single word, such as `latest`. By convention it is a tag, not an image name.
    name.filter(|name| name.contains(['/', ':']))
}

pub(super) fn blob_of(descriptor: &Descriptor) -> Result<BundleBlob, BundleError> {
    let digest = descriptor.digest();
    let hex = match digest.split_once(':') {
        Some((algorithm, hex)) if is_blob_digest(algorithm, hex) => hex.to_owned(),
        _ => return Err(BundleError::invalid_name("a SHA-256 or SHA-512", digest)),
    };
    match u64::try_from(descriptor.size()) {
        Ok(len) if len <= MAX_ENTRY_BYTES => Ok(BundleBlob { hex, len }),
        _ => Err(BundleError::WrongSize(hex)),
    }
}

pub(super) fn annotation<'a>(descriptor: &'a Descriptor, name: &str) -> Option<&'a str> {
    descriptor.annotations().as_ref()?.get(name).map(String::as_str)
}
