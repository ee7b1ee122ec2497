//! [`EarlierFile`]: an update leaves out the files of earlier bundles, and says where their import has stored them.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::blob::BundleBlob;
use crate::digest::Digest;
use crate::record::{ArtifactRecord, RecordKind, is_path, is_target};

/// The media type of an [`EarlierList`].
pub(super) const EARLIER_TYPE: &str = "application/vnd.straightway.earlier.v1+json";

/// A file of an earlier bundle.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EarlierFile {
    /// The digits of the file's blob, as in [`BundleBlob::hex`].
    pub blob: String,
    /// The name and version of its artifact, for messages.
    pub artifact: String,
    /// The kind of its mirror.
    pub kind: RecordKind,
    /// The path of the file's mirror, as in [`ArtifactRecord::mirror`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    /// The file's path below the mirror's, from [`ArtifactRecord::path_of`].
    pub path: String,
    /// The digest by which its service knows it.
    pub digest: String,
    /// The [digest](super::BundleContents::digest) of its bundle, by which a node can tell whether it has imported that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<String>,
    /// The digests of the lock files that need the file, as in [`ArtifactRecord::locks`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub locks: BTreeSet<String>,
}

/// A blob that an update needs but does not contain.
#[derive(Debug)]
pub struct ReusedBlob {
    /// The blob's digest and length.
    pub blob: BundleBlob,
    /// The files with these bytes. The importing node needs one of them.
    pub files: Vec<EarlierFile>,
}

/// The document in which an update lists the files of earlier bundles.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EarlierList {
    /// The media type of the list. A program that knows no updates reads the list as a manifest, and refuses the bundle because of this
    /// type.
    pub(super) media_type: String,
    pub(super) files: Vec<EarlierFile>,
}

impl EarlierFile {
    /// The files that a node has after it has imported this artifact. For an update, they include the reused ones.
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
            })
        })
    }

    pub(super) fn is_valid(&self) -> bool {
        is_path(&self.artifact) && is_target(&self.path) && self.digest.parse::<Digest>().is_ok()
    }
}
