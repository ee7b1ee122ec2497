//! [`ImportReport`]: the answer to an import.
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use straightway_ledger::TagChanges;
use straightway_mirrors::bundle::{BundleContents, ImportMode, ReusedBlob};
use straightway_mirrors::record::ArtifactRecord;

/// What an import has stored, or a dry run would store.
#[derive(Debug, Default, Serialize)]
pub struct ImportReport {
    /// The imported artifacts. Empty if only blobs were imported, and for a repair.
    pub artifacts: Vec<ImportedArtifact>,
    /// The number of different files.
    pub files: usize,
    /// The total length of the files in bytes.
    pub bytes: u64,
    /// For an incremental bundle, how many of `files` were already stored by earlier bundles.
    pub reused_files: usize,
    /// The total length of the reused files in bytes.
    pub reused_bytes: u64,
    /// For an incremental bundle, the versions that were skipped because they depend on earlier bundles and the node does not have them.
    pub skipped: BTreeSet<String>,
    /// The branches and tags that this site lacks or has set itself, and that an update only lists again.
    pub skipped_tags: BTreeSet<String>,
    /// The versions that were skipped because this site has them with other bytes.
    pub conflicting: BTreeSet<String>,
    /// The own versions of which an update replaces files.
    pub replaced: BTreeSet<String>,
    /// The removed versions, branches and tags that the import brings back.
    pub restored: BTreeSet<String>,
    /// The versions that were marked as withdrawn at this site, and that the bundle offers again.
    #[serde(skip)]
    pub reinstated: BTreeSet<String>,
    /// The versions of the service that clients do not get, because their names are reserved or own ones.
    pub hidden: BTreeSet<String>,
    /// The versions of which a repair has replaced files.
    pub repaired: BTreeSet<String>,
    /// The versions that still lack files after a repair, although the bundle lists those.
    pub unrepaired: BTreeSet<String>,
    /// The branches and tags that the import moves or removes.
    #[serde(flatten)]
    pub tags: TagChanges,
}

/// One artifact of an [`ImportReport`].
#[derive(Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of an answer")]
pub struct ImportedArtifact {
    /// The artifact's name, as `KIND:NAME`.
    pub name: String,
    /// The artifact's commit, digest or version.
    pub revision: String,
    /// The branches and tags that now point to the artifact.
    pub tags: Vec<String>,
    /// The total size of the artifact's files in the bundle.
    pub bytes: u64,
    /// Whether the bundle contains all files of the artifact, except those that were deliberately omitted.
    pub complete: bool,
    /// Whether the bundle is an update, and its earlier bundles lack this version or one of its files.
    #[serde(rename = "new", skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
    /// Whether this is an own version, which exists at no origin.
    #[serde(skip)]
    pub is_own: bool,
    /// Whether the import keeps it even if it was given no time.
    #[serde(skip)]
    pub is_kept_by_default: bool,
    /// The number of files that were deliberately omitted, such as the layers of other platforms.
    pub omitted_files: usize,
    /// The number of signatures and OCI referrers attached to an image.
    pub attachments: usize,
    /// For a package, the URL folder of the package index that lists it. `None` means the default index.
    pub index: Option<String>,
    /// The URL path of the mirror from which the artifact was exported, or `None` if that mirror used the default path.
    pub mirror: Option<String>,
}

impl ImportReport {
    /// Summarises a whole bundle.
    pub(super) fn of(contents: &BundleContents, mode: ImportMode) -> Self {
        let files = contents.artifacts.iter().flat_map(|artifact| &artifact.files);
        let sizes: BTreeMap<_, _> =
            files.filter_map(|file| Some((file.blob.as_ref()?, file.size))).collect();
        Self {
            artifacts: match mode {
                ImportMode::Artifacts => ImportedArtifact::all_of(contents),
                ImportMode::Blobs => Vec::new(),
            },
            files: sizes.len(),
            bytes: sizes.values().sum(),
            reused_files: contents.reused.len(),
            reused_bytes: contents.reused.iter().map(|reused| reused.blob.len).sum(),
            ..Self::default()
        }
    }
}

impl ImportedArtifact {
    /// Summarises the artifacts of a bundle. A size counts only the files that the bundle contains.
    pub fn all_of(contents: &BundleContents) -> Vec<Self> {
        let new_versions = ReusedBlob::new_versions(&contents.reused, &contents.artifacts);
        contents.artifacts.iter().map(|artifact| Self::of(artifact, &new_versions)).collect()
    }

    pub(super) fn of(artifact: &ArtifactRecord, new_versions: &BTreeSet<String>) -> Self {
        let bundled_files = || artifact.files.iter().filter(|file| file.blob.is_some());
        // The folder of plain files only repeats their name.
        let has_plain_files = artifact.kind.family().plain_files().is_some();
        Self {
            name: format!("{}:{}", artifact.kind.name(), artifact.repository),
            revision: artifact.version.clone(),
            tags: artifact.tags.iter().cloned().collect(),
            bytes: bundled_files().map(|file| file.size).sum(),
            omitted_files: artifact.files.len() - artifact.chosen_files().count(),
            attachments: artifact.signatures.len() + artifact.referrers.len(),
            is_new: new_versions.contains(&artifact.name()),
            is_own: artifact.is_own,
            is_kept_by_default: false,
            index: if has_plain_files { None } else { artifact.index.clone() },
            mirror: artifact.mirror.clone(),
            complete: artifact.chosen_files().all(|file| file.blob.is_some()),
        }
    }
}
