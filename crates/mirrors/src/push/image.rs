//! [`PushedImage`]: makes the record of a pushed manifest, as an import of the same image would.
use std::collections::BTreeMap;

use oci_spec::image::ANNOTATION_REF_NAME;
use serde::Deserialize;
use serde_json::json;

use super::error::PushError;
use super::request::Reference;
use crate::bundle::{BundleBlob, BundleContents, BundleError, ImageParts, ImportMode};
use crate::record::ArtifactRecord;
use crate::record::image::subject_of_tag;

/// Maximum length of a manifest. Clients read no longer one.
pub const MAX_MANIFEST_BYTES: usize = 4 << 20;
/// Maximum total length of a manifest and those that it lists.
const MAX_TOTAL_BYTES: u64 = 4 * MAX_MANIFEST_BYTES as u64;

/// A manifest, with those that it lists as far as the caller has [added](Self::add) them.
#[derive(Debug)]
pub struct PushedImage {
    root: BundleBlob,
    media_type: &'static str,
    tag: Option<String>,
    /// The manifests by their hex digests.
    manifests: BTreeMap<String, Vec<u8>>,
    wanted: Vec<BundleBlob>,
    total_bytes: u64,
}

impl PushedImage {
    /// Reads the body of a `PUT` to `reference`.
    ///
    /// # Errors
    /// The bytes are no manifest of an image, or do not have the digest in `reference`.
    pub fn new(reference: &Reference, bytes: Vec<u8>) -> Result<Self, PushError> {
        let (root, tag) = match reference {
            Reference::Tag(tag) => (BundleBlob::of(&bytes), Some(tag.clone())),
            Reference::Digest(digest) => {
                let root = BundleBlob { hex: digest.hex(), len: bytes.len() as u64 };
                if !root.is_of(&bytes) {
                    return Err(PushError::WrongDigest(digest.to_string()));
                }
                (root, None)
            }
        };
        refuse_layers_in_index(&bytes)?;
        let parts = ImageParts::read(&root.hex, &bytes).map_err(invalid)?;
        // Another site would import it as the model or the package that its configuration names.
        if !parts.is_image() {
            return Err(PushError::Manifest(
                "it describes a model or a package of a bundle; import that bundle".to_owned(),
            ));
        }
        let manifests = BTreeMap::from([(root.hex.clone(), bytes)]);
        let ImageParts { media_type, manifests: wanted, .. } = parts;
        Ok(Self { total_bytes: root.len, root, media_type, tag, manifests, wanted })
    }

    /// The pushed manifest and its bytes.
    pub fn manifest(&self) -> (&BundleBlob, &[u8]) {
        (&self.root, self.manifests.get(&self.root.hex).map_or(&[], Vec::as_slice))
    }

    /// Returns a listed manifest that is yet to be added.
    ///
    /// # Errors
    /// The manifests are too long together.
    pub fn next_wanted(&mut self) -> Result<Option<BundleBlob>, PushError> {
        let mut wanted = std::iter::from_fn(|| self.wanted.pop());
        let Some(next) = wanted.find(|it| !self.manifests.contains_key(&it.hex)) else {
            return Ok(None);
        };
        self.total_bytes = self.total_bytes.saturating_add(next.len);
        if self.total_bytes > MAX_TOTAL_BYTES {
            let limit = MAX_TOTAL_BYTES >> 20;
            return Err(PushError::Manifest(format!(
                "it lists more than {limit} MiB of manifests; list fewer"
            )));
        }
        Ok(Some(next))
    }

    /// Adds the `bytes` of a wanted manifest.
    ///
    /// # Errors
    /// They are no manifest.
    pub fn add(&mut self, manifest: BundleBlob, bytes: Vec<u8>) -> Result<(), PushError> {
        self.wanted.extend(ImageParts::read(&manifest.hex, &bytes).map_err(invalid)?.manifests);
        self.manifests.insert(manifest.hex, bytes);
        Ok(())
    }

    /// Describes the image as an own version of `repository`. A tag of cosign becomes that of a signature, which spares no version.
    ///
    /// # Errors
    /// The manifests contradict each other, or exceed the limits of a bundle.
    pub fn record(&self, repository: &str) -> Result<ArtifactRecord, PushError> {
        let digest = self.root.digest_text();
        let root = json!({
            "mediaType": self.media_type,
            "digest": digest,
            "size": self.root.len,
            "annotations": { ANNOTATION_REF_NAME: format!("{repository}@{digest}") },
        });
        let index = json!({ "schemaVersion": 2, "manifests": [root] }).to_string().into_bytes();
        let load = |blob: &BundleBlob| Ok(self.manifests.get(&blob.hex).cloned());
        let mut contents =
            BundleContents::read(index, ImportMode::Artifacts, load).map_err(invalid)?;
        let mut record = contents.artifacts.pop().ok_or_else(|| invalid(BundleError::Truncated))?;
        (record.is_own, record.is_local) = (true, true);
        match self.tag.clone() {
            Some(tag) if subject_of_tag(&tag).is_some() => {
                record.signatures.insert(tag, digest);
            }
            tag => record.tags.extend(tag),
        }
        Ok(record)
    }
}

/// The former cache of `BuildKit` is such an index, and no bundle could carry it.
fn refuse_layers_in_index(bytes: &[u8]) -> Result<(), PushError> {
    #[derive(Deserialize)]
    struct Index {
        manifests: Vec<Entry>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Entry {
        media_type: String,
    }
    let is_manifest =
        |entry: &Entry| entry.media_type.contains("manifest") || entry.media_type.contains("index");
    match serde_json::from_slice(bytes) {
        Ok(Index { manifests }) if !manifests.iter().all(is_manifest) => Err(PushError::Manifest(
            "its index lists layers; for a cache of BuildKit, add image-manifest=true".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// Words an error without the bundle, of which the client knows nothing.
fn invalid(error: BundleError) -> PushError {
    PushError::Manifest(match error {
        BundleError::Malformed(_, reason) => format!("{reason}; push it in the format of OCI"),
        BundleError::Unknown(media_type) => {
            format!("the node does not take {media_type:?}; push it in the format of OCI")
        }
        BundleError::Name(expected, text) => format!("it has {text:?} as {expected}"),
        BundleError::WrongSize(hex) => format!("it states a wrong size for {hex}"),
        other => other.to_string(),
    })
}
