//! Describes a stored image as a part of an OCI layout.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use straightway_mirrors::Digest;
use straightway_mirrors::bundle::{
    AbsentBlobs, BundleBlob, BundleError, ImageParts, LayoutWriter, MAX_DOCUMENT_BYTES,
};
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::transfer::{HolderClient, TransferError, TransferMirror, collect};

use crate::stored::Artifact;
use crate::stored::source_file::{BlobSources, SourceFile};

/// Adds a container image to the bundle `layout`. The manifests are copied byte for byte, so that the image's digest does not change.
pub(crate) async fn add_image(
    holders: &HolderClient,
    site: &Arc<TransferMirror>,
    image: &ArtifactRecord,
    artifact: &Artifact,
    layout: &mut LayoutWriter,
) -> Result<BlobSources, TransferError> {
    let mut sources = BlobSources::new();
    let mut left_out = AbsentBlobs::default();
    let mut seen_blobs = BTreeSet::new();
    let mut manifests = BTreeMap::new();
    for file in &artifact.files {
        let digest =
            file.digest.as_ref().ok_or_else(|| BundleError::Name("a digest", file.name.clone()))?;
        seen_blobs.insert(digest.hex());
        if file.missing.is_some() {
            left_out.absent.push(digest.to_string());
        } else {
            let source = SourceFile::from_file(site, file);
            source.open(holders).await.map(drop)?;
            sources.insert(digest.hex(), source);
        }
    }
    for document in &artifact.documents {
        let source = SourceFile::new(site, &document.path, document.digest.clone());
        let body = source.open(holders).await?;
        let bytes = collect(Some(body), MAX_DOCUMENT_BYTES)
            .await
            .ok_or_else(|| source.unreadable_error())?;
        let hex = document.digest.as_ref().map_or_else(|| BundleBlob::of(&bytes).hex, Digest::hex);
        let parts = ImageParts::read(&hex, &bytes)?;
        let other_platform_blobs =
            parts.blobs.into_iter().filter(|blob| seen_blobs.insert(blob.hex.clone()));
        left_out.omitted.extend(other_platform_blobs.map(|blob| blob.digest_text()));
        let blob = layout.add_document_as(hex, bytes);
        manifests.insert(blob.digest_text(), (parts.media_type, blob));
    }
    left_out.omitted.sort();
    left_out.absent.extend(left_out.omitted.clone());
    let mut roots: Vec<_> = image.tags.iter().map(|tag| (Some(tag), &image.version)).collect();
    roots.extend(roots.is_empty().then_some((None, &image.version)));
    roots.extend(
        artifact
            .attachments
            .iter()
            .filter(|attachment| attachment.is_complete)
            .map(|attachment| (attachment.tag.as_ref(), &attachment.digest)),
    );
    for (tag, digest) in roots {
        let (media_type, root) =
            manifests.get(digest).ok_or_else(|| TransferError::Unreadable(image.name()))?;
        let version = tag.map_or_else(|| format!("@{digest}"), |tag| format!(":{tag}"));
        layout.add_image(format!("{}{version}", image.repository), media_type, root, &left_out);
    }
    if image.is_own {
        layout.mark_as_own();
    }
    Ok(sources)
}
