//! Finds the attestations that an exported image lacks.
//!
//! Docker 29 fetches the attestation of its platform, and fails without it. Podman and Kubernetes do not fetch it, so an image is complete
//! without one.
use std::collections::{BTreeSet, HashMap};

use straightway_mirrors::{ImageDescriptor, ImageManifest};

use crate::stored::{Artifact, Attestation};

/// Lists the attestations among the `parts` of an index, for the platforms whose manifests are stored.
pub(super) fn list<'m>(
    parts: &[ImageDescriptor],
    stored_manifest: impl Fn(&str) -> Option<&'m ImageManifest>,
) -> Vec<Attestation> {
    let blobs_of = |part: &ImageDescriptor| {
        // containerd takes embedded content from the manifest.
        let fetched = stored_manifest(&part.digest)?.blobs().filter(|blob| blob.data.is_none());
        Some(fetched.map(|blob| blob.digest.clone()).collect())
    };
    let images: HashMap<_, _> = parts.iter().map(|part| (&*part.digest, part)).collect();
    let attestations = parts.iter().filter_map(|part| {
        let image = images.get(part.attested_digest()?)?;
        Some(Attestation {
            platform: image.platform.as_ref()?.to_string(),
            platform_blobs: blobs_of(image)?,
            blobs: blobs_of(part),
        })
    });
    attestations.collect()
}

/// Warns if `image` has the files of a platform, but not those of its attestation. Only the files that are to be exported count, so an
/// attestation that is stored but not kept is missing from `export --kept`.
pub(crate) fn export_warning(image: &Artifact) -> Option<String> {
    let stored_files = image.files.iter().filter(|file| file.missing.is_none());
    let exported: BTreeSet<_> = stored_files.map(|file| &file.name).collect();
    let has_all = |blobs: &[String]| blobs.iter().all(|blob| exported.contains(blob));
    let missing = image.attestations.iter().filter(|attestation| {
        has_all(&attestation.platform_blobs) && !attestation.blobs.as_deref().is_some_and(has_all)
    });
    let platforms: BTreeSet<_> = missing.map(|attestation| &*attestation.platform).collect();
    if platforms.is_empty() {
        return None;
    }
    let platforms = Vec::from_iter(platforms).join(",");
    let name = image.versioned_name();
    let keep = if image.files.iter().any(|file| file.is_kept) { " --keep TIME" } else { "" };
    let warm = format!("`straightway warm{keep} --platform {platforms} {name}`");
    let advice = if image.is_own() {
        "import an archive that has it".to_owned()
    } else if image.route.settings.offline {
        format!("run {warm} at a connected site, import its bundle here")
    } else {
        format!("run {warm}")
    };
    Some(format!(
        "{name} lacks the attestation for {platforms}, without which Docker 29 cannot pull it; {advice}, and export again"
    ))
}
