//! [`Artifact`]: one stored version of a model, an image or a package.
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use straightway_ledger::{ItemId, MirrorId, RepositoryId};
use straightway_mirrors::record::{ArtifactRecord, RecordKind};
use straightway_mirrors::{ArtifactName, Digest};
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{PullCount, StoredKey};
use straightway_proxy::route::Route;

/// Fewest digits by which a commit can be named, as in git.
const MIN_COMMIT_DIGITS: usize = 7;

/// One stored version. An image with several tags is one artifact for each.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Artifact {
    /// The artifact's name. Only an image's name has a version: its tag, or else its digest.
    pub name: ArtifactName,
    /// The mirror that has the artifact.
    pub route: Arc<Route>,
    /// The commit, the digest of the manifest, or the version of a package. `None`: the node has only layers of the image.
    pub revision: Option<String>,
    /// The branches and tags that lead to this version.
    pub pointers: Vec<String>,
    /// The branches and tags that lead here only without the service, because their present version is incomplete.
    pub fallback_for: Vec<String>,
    /// The signatures and referrers of an image. The files and manifests of the complete ones count as its own.
    pub attachments: Vec<Attachment>,
    /// Whether this is a signature or referrer of another version, and is only shown if it is named.
    pub(super) is_attached: bool,
    /// Its stored records, one for each index.
    pub(crate) records: Vec<ArtifactRecord>,
    /// The former names of a model. Only an export looks for them.
    pub(crate) aliases: Vec<String>,
    /// The digests of the lock files that need a package. Only an export looks for them.
    pub(crate) locks: BTreeSet<String>,
    /// The platforms of an image with several, as far as they were pulled.
    pub platforms: Vec<String>,
    /// Whether the list, the manifests or the index page are stored. Otherwise `files` has only those that the node has names for.
    pub is_listed: bool,
    /// Whether a list, a manifest, an index page, a branch or a tag is missing although it is kept.
    pub has_lost_lists: bool,
    /// Whether only its tag leads to the manifest of an image. Docker and containerd go on to the URL with its digest, and fail there.
    pub lacks_digest_url: bool,
    /// The files, in the order of their names. Those of an image are its layers and configurations.
    pub files: Vec<ArtifactFile>,
    /// The stored lists, descriptions, manifests and index pages. A manifest stands before those that it refers to.
    pub documents: Vec<ArtifactDocument>,
    /// When a cache has stored the first of the responses that name it, in milliseconds since the Unix epoch.
    pub(crate) stored_ms: Option<u64>,
    /// The pulls by clients.
    pub pulls: PullCount,
    /// The keys of its names and documents, of the bodies that lie beside them, and of what it needs from other versions.
    pub(super) keys: Vec<String>,
    /// The URLs of its keep that no cache has a response for. One that is away may have some.
    pub(super) absent: Vec<StoredKey>,
    /// The keys of the blobs that its keep names.
    pub(super) kept_blobs: Vec<String>,
}

/// A manifest that says something about an image.
#[derive(Debug, Clone)]
pub struct Attachment {
    /// The digest of the manifest.
    pub digest: String,
    /// The tag of the manifest. `None`: clients find it among the referrers.
    pub tag: Option<String>,
    /// Whether all its layers are stored.
    pub is_complete: bool,
    /// The digests of its configuration and layers.
    pub(crate) files: Vec<String>,
}

/// A file of an artifact.
#[derive(Debug, Clone)]
pub struct ArtifactFile {
    /// Its path in the repository, or the digest of a layer.
    pub name: String,
    /// A path below the mirror's that leads to the file. If its body lies beside a name, it is the path of that name.
    pub path: String,
    /// Its length in bytes.
    pub len: Option<u64>,
    /// The digest that the service states.
    pub digest: Option<Digest>,
    /// The bytes that a client would get without the service.
    pub stored_bytes: u64,
    /// Why the file is missing. `None`: it is stored whole.
    pub missing: Option<MissingReason>,
    /// Whether the keep of its version covers it.
    pub is_kept: bool,
    /// The key of its body. That of a blob is known even if it is not stored.
    pub body_key: Option<String>,
    /// Whether the repository has a name for the file.
    pub(super) is_named: bool,
    /// Whether a cache has its body, with or without a name.
    pub(super) has_body: bool,
}

/// A stored document that describes an artifact.
#[derive(Debug, Clone)]
pub struct ArtifactDocument {
    /// Its path and query below the mirror's.
    pub path: String,
    /// The key of its bytes, for [`Inventory::document`](super::Inventory::document).
    pub key: String,
    /// For a manifest: the digest that its registry states.
    pub(crate) digest: Option<Digest>,
}

/// Why a file is not stored whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingReason {
    /// No client has fetched all of the file, or that is so long ago that the node has no trace of it.
    NeverFetched,
    /// The file was evicted to make room for other objects.
    Evicted,
    /// The file is longer than the largest object.
    TooLarge,
    /// The file is kept, and was damaged or lies on a disk or member that is away.
    Lost,
    /// `--include` or `--exclude` has left the file out, so its artifact is complete without it.
    NotChosen,
}

impl MissingReason {
    /// Completes "the file is missing, because it".
    pub fn cause(self) -> &'static str {
        match self {
            Self::NeverFetched => "was never fetched",
            Self::Evicted => "was evicted",
            Self::NotChosen => "was not chosen",
            Self::Lost => "is lost",
            Self::TooLarge => "is too large for the cache",
        }
    }
}

impl ArtifactFile {
    /// The stem under which the file's body lies.
    pub fn stem(&self) -> Option<&str> {
        Some(ResponseKey::parse(self.body_key.as_ref()?).kept_stem())
    }

    /// Why the file keeps its artifact from being complete. `None`: it is stored, or was not chosen.
    pub fn fault(&self) -> Option<MissingReason> {
        self.missing.filter(|why| *why != MissingReason::NotChosen)
    }
}

impl Artifact {
    /// The name of this version alone.
    pub fn versioned_name(&self) -> ArtifactName {
        ArtifactName { version: self.revision.clone(), ..self.name.clone() }
    }

    /// The ID that this version has in the ledger, or would have. `None`: it is no version of a kind with records.
    pub(crate) fn item_id(&self) -> Option<ItemId> {
        let kind = RecordKind::of(self.name.kind.about().name)?;
        let mirror = MirrorId::new(kind.name(), &self.route.root()?);
        Some(RepositoryId::new(mirror, &self.name.repository).version(self.revision.as_deref()?))
    }

    /// Whether a name with this version, or with none, stands for this artifact.
    pub fn has_version(&self, version: Option<&str>) -> bool {
        let Some(version) = version else { return true };
        let is_short = self.name.kind.is_hub() && version.len() >= MIN_COMMIT_DIGITS;
        let fits =
            |revision: &str| revision == version || is_short && revision.starts_with(version);
        self.revision.as_deref().is_some_and(fits)
            || self.pointers.iter().any(|pointer| pointer == version)
    }

    /// Whether the model was imported from a folder, so that no service has it.
    pub fn is_own_model(&self) -> bool {
        self.records.iter().any(|record| record.is_own)
    }

    /// Whether clients get this version if they name no version.
    pub fn is_default(&self) -> bool {
        self.name.kind.default_version().is_some_and(|default| self.has_version(Some(default)))
    }

    /// Whether each client can pull the artifact without the service. `ls`, `stat` and health go by this.
    pub fn is_complete(&self) -> bool {
        self.has_all_parts() && !self.lacks_digest_url
    }

    /// Whether the artifact's lists and files are all stored. That is enough for an export, and for its tag to stay with it.
    pub(crate) fn has_all_parts(&self) -> bool {
        self.is_listed
            && !self.has_lost_lists
            && self.files.iter().all(|file| file.fault().is_none())
    }

    /// The number of its kept files that are missing.
    pub fn lost_files(&self) -> usize {
        self.files.iter().filter(|file| file.missing == Some(MissingReason::Lost)).count()
    }

    /// The length of all its chosen files. `None`: that is not known.
    pub fn bytes(&self) -> Option<u64> {
        let chosen =
            self.files.iter().filter(|file| file.missing != Some(MissingReason::NotChosen));
        let mut lens = chosen.map(|file| file.len);
        lens.try_fold(0_u64, |sum, len| Some(sum.saturating_add(len?))).filter(|_| self.is_listed)
    }

    /// The key of each of its stored objects, with the bytes of a file if that is its body.
    pub fn objects(&self) -> impl Iterator<Item = (&str, u64)> {
        let files = self
            .files
            .iter()
            .filter_map(|file| Some((file.body_key.as_deref()?, file.stored_bytes)));
        let others = self.keys.iter().chain(self.documents.iter().map(|document| &document.key));
        files.filter(|(_, bytes)| *bytes > 0).chain(others.map(|key| (key.as_str(), 0)))
    }

    /// The stored bytes of all its files.
    pub fn stored_bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.stored_bytes))
    }
}
