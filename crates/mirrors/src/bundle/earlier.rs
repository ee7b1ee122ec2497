//! [`EarlierFile`]: an incremental bundle omits the files of earlier bundles, and lists where the importing node can find them.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::blob::BundleBlob;
use crate::digest::Digest;
use crate::record::{ArtifactRecord, RecordKind, is_safe_path, is_safe_relative_path};

/// The media type of an [`EarlierList`].
pub(super) const EARLIER_TYPE: &str = "application/vnd.straightway.earlier.v1+json";

/// A file that an incremental bundle can omit, because an earlier bundle provides it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EarlierFile {
    /// The hex digest of the file's blob, as in [`BundleBlob::hex`].
    pub blob: String,
    /// The name and version of the file's artifact, for use in messages.
    pub artifact: String,
    /// The kind of mirror that serves the file.
    pub kind: RecordKind,
    /// The URL path of the mirror that serves the file, as in [`ArtifactRecord::mirror`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    /// The file's path relative to the mirror, from [`ArtifactRecord::path_of`].
    pub path: String,
    /// The digest that the upstream service uses for the file.
    pub digest: String,
    /// The [digest](super::BundleContents::digest) of the earlier bundle, which lets a node check whether it has imported that bundle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<String>,
    /// The digests of the lock files that need the file, as in [`ArtifactRecord::locks`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub locks: BTreeSet<String>,
    /// The branches and tags of the artifact in the earlier bundle, by which a node tells a repeated tag from a new one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
}

/// A blob that an incremental bundle needs but omits, because an earlier bundle contains it.
#[derive(Debug)]
pub struct ReusedBlob {
    /// The blob's digest and length.
    pub blob: BundleBlob,
    /// The files of earlier bundles that have this blob's content. The importing node must have at least one of them.
    pub files: Vec<EarlierFile>,
}

impl ReusedBlob {
    /// Names the versions among `artifacts` to which an incremental bundle with the `reused` blobs adds a file.
    pub fn new_versions(reused: &[Self], artifacts: &[ArtifactRecord]) -> BTreeSet<String> {
        if reused.is_empty() {
            return BTreeSet::new();
        }
        let earlier_files = reused.iter().flat_map(|reused| &reused.files);
        let earlier: BTreeSet<_> = earlier_files.map(|it| (&it.artifact, &it.blob)).collect();
        let new_name = |artifact: &ArtifactRecord| {
            let name = artifact.name();
            let is_new = artifact.omissible_blobs().any(|blob| !earlier.contains(&(&name, blob)));
            is_new.then_some(name)
        };
        artifacts.iter().filter_map(new_name).collect()
    }
}

/// The document in which an incremental bundle lists the files that it reuses from earlier bundles.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EarlierList {
    /// The list's media type. A release without support for incremental bundles reads the list as a manifest, and rejects the bundle
    /// because it does not know this type.
    pub(super) media_type: String,
    pub(super) files: Vec<EarlierFile>,
}

impl EarlierFile {
    /// Lists the files that a node has after importing `artifact`, so that a later bundle can omit them. This includes files that
    /// `artifact` itself reuses from earlier bundles.
    pub fn all_of(artifact: &ArtifactRecord) -> impl Iterator<Item = Self> {
        artifact.files.iter().filter_map(|file| {
            Some(Self {
                blob: file.blob.clone()?,
                artifact: artifact.name(),
                kind: artifact.kind,
                mirror: artifact.mirror.clone(),
                path: artifact.path_of(file),
                digest: file.digest.to_string(),
                bundle: None,
                locks: artifact.locks.clone(),
                tags: artifact.tags.clone(),
            })
        })
    }

    pub(super) fn is_valid(&self) -> bool {
        is_safe_path(&self.artifact)
            && is_safe_relative_path(&self.path)
            && self.digest.parse::<Digest>().is_ok()
    }
}
