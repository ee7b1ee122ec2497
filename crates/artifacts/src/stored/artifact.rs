//! [`Artifact`]: one stored version of a model, an image or a package.
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use straightway_ledger::{ItemId, MirrorId, RepositoryId};
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{ArtifactName, Digest, Family};
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{PullStats, StoredKey};
use straightway_proxy::route::Route;

use crate::fault::KeepFault;

/// Minimum number of hex digits in an abbreviated commit, as in git.
pub(crate) const MIN_COMMIT_DIGITS: usize = 7;

/// One stored version of a model, image or package. An image with several tags yields one `Artifact` per tag.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Artifact {
    /// The artifact's name. For an image, it includes the tag, or the digest if there is no tag. For a model or package, it includes no
    /// version.
    pub name: ArtifactName,
    /// The mirror that has the artifact.
    pub route: Arc<Route>,
    /// The model's commit, the image's manifest digest, or the package's version. `None` for an image of which only layers are stored.
    pub revision: Option<String>,
    /// The branches and tags that point to this version.
    pub pointers: Vec<String>,
    /// The branches and tags that fall back to this version while the origin is unavailable. They really point to other versions, but those
    /// are not fully stored.
    pub fallback_for: Vec<String>,
    /// The signatures and OCI referrers of an image. Fully stored attachments are also included in `files` and `documents`.
    pub attachments: Vec<Attachment>,
    /// Whether this is a signature or OCI referrer of another image. Such an artifact is listed only when requested by tag or digest.
    pub(crate) is_attachment: bool,
    /// The digests of the own versions without a tag that belong to this image: the platforms and attachments that were pushed by themselves.
    /// They are not listed, and go with the last image that has them.
    pub(crate) parts: Vec<String>,
    /// The ledger's records (file lists and metadata) for this version. A package has one record per index that lists it. An image has one
    /// `Artifact` per tag, and these share the records. Each record lists all tags, so separate copies would take quadratic space.
    pub(crate) records: Arc<Vec<ArtifactRecord>>,
    /// The former names of a renamed model. Filled in only during an export.
    pub(crate) aliases: Vec<String>,
    /// The digests of the lock files that need this package. Filled in only during an export.
    pub(crate) locks: BTreeSet<String>,
    /// The platforms that have been pulled, for a multi-platform image.
    pub platforms: Vec<String>,
    /// Whether the image is a Helm chart.
    pub is_chart: bool,
    /// The digests of the blobs that describe the image, or its first pulled platform.
    pub(crate) describing_blobs: Vec<String>,
    /// The attestations that the index of a multi-platform image lists, whether or not they are stored.
    pub(crate) attestations: Vec<Attestation>,
    /// Whether the version's file list, manifests or index page are stored. If not, `files` contains only the files whose URLs are cached.
    pub is_listed: bool,
    /// Whether kept metadata is missing from the caches: a file list, manifest, index page, branch or tag.
    pub has_lost_lists: bool,
    /// Whether the image's manifest is stored under its tag but not under its digest URL. Docker and containerd request both, so an offline
    /// pull would fail.
    pub lacks_digest_url: bool,
    /// Why clients do not get this kept version, unless lost files or lists explain that.
    pub fault: Option<KeepFault>,
    /// The names of the files that the service has withdrawn. Without a record, see
    /// [`Inventory::find_withdrawals`](crate::inventory::Inventory::find_withdrawals).
    pub(crate) withdrawn_files: BTreeSet<String>,
    /// The stored pages of a package, if they may show a withdrawal and have not been read.
    pub(crate) later_pages: Option<Arc<[PageHead]>>,
    /// The artifact's files, sorted by name. For an image, these are the layers and configurations.
    pub files: Vec<ArtifactFile>,
    /// The stored file lists, descriptions, manifests and index pages. A manifest precedes the manifests that it refers to.
    pub documents: Vec<ArtifactDocument>,
    /// When the first response for this version was stored, in milliseconds since the Unix epoch.
    pub(crate) stored_ms: Option<u64>,
    /// When a package last got its [recorded tag](straightway_mirrors::Family::recorded_tag), which may have moved on since.
    pub(crate) tagged_ms: Option<u64>,
    /// Statistics on how clients have pulled this version.
    pub pulls: PullStats,
    /// The cache keys of this version's URL-to-file mappings, metadata documents and URL-keyed bodies, including keys shared with other
    /// versions. Bodies keyed by digest are not listed.
    pub(crate) keys: Vec<String>,
    /// This version's eviction-protected URLs whose responses are in no reachable cache. An unreachable member or disk may still have the
    /// responses.
    pub(crate) absent_keys: Vec<StoredKey>,
    /// The cache keys of the blobs that are kept for this version.
    pub(crate) kept_blobs: Vec<String>,
}

/// A stored answer for the page of a package.
#[derive(Debug)]
pub(crate) struct PageHead {
    pub(crate) key: String,
    pub(crate) path: String,
    pub(crate) stored_ms: u64,
    pub(crate) etag: Option<String>,
    pub(crate) is_gone: bool,
}

/// A manifest attached to an image, such as a signature or another OCI referrer.
#[derive(Debug, Clone)]
pub struct Attachment {
    /// The digest of the manifest.
    pub digest: String,
    /// The manifest's tag, or `None` if clients discover the manifest through the OCI referrers API.
    pub tag: Option<String>,
    /// Whether all layers of the attachment are stored.
    pub is_complete: bool,
    /// The digests of the attachment's configuration and layers.
    pub(crate) files: Vec<String>,
}

/// A manifest that an image index lists as the attestation of one of its platforms.
#[derive(Debug, Clone)]
pub(crate) struct Attestation {
    /// The platform, such as `linux/amd64`.
    pub(crate) platform: String,
    /// The digests of the platform's own configuration and layers.
    pub(crate) platform_blobs: Vec<String>,
    /// The digests of the attestation's blobs, or `None` if its manifest is not stored.
    pub(crate) blobs: Option<Vec<String>>,
}

/// A file of an artifact.
#[derive(Debug, Clone)]
pub struct ArtifactFile {
    /// The file's path in the repository, or the digest of an image layer.
    pub name: String,
    /// A URL path for the file, relative to the mirror's path. If the body is keyed by URL instead of by digest, this is the path under
    /// which it is stored.
    pub path: String,
    /// The file's length in bytes, if known.
    pub len: Option<u64>,
    /// The file's digest according to the origin.
    pub digest: Option<Digest>,
    /// The number of bytes that the cache can serve without contacting the origin.
    pub stored_bytes: u64,
    /// Why the file is missing, or `None` if it is fully stored.
    pub missing: Option<MissingReason>,
    /// Whether the file is kept (protected from eviction) as part of its version.
    pub is_kept: bool,
    /// The cache key of the file's body. A blob's key follows from its digest, so it is set even if the blob is not stored.
    pub body_key: Option<String>,
    /// Whether a cached URL of this repository maps to the file. Without one, clients cannot reach the body.
    pub(crate) has_name_entry: bool,
    /// Whether a cache has the file's body, even if no cached URL maps to it.
    pub(crate) has_body: bool,
}

/// A stored document that describes an artifact.
#[derive(Debug, Clone)]
pub struct ArtifactDocument {
    /// The document's path and query, relative to the mirror's path.
    pub path: String,
    /// The cache key of the document's body, to pass to [`Inventory::document`](crate::inventory::Inventory::document).
    pub key: String,
    /// For a manifest: the digest that its registry states.
    pub(crate) digest: Option<Digest>,
}

/// Why a file is not stored whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingReason {
    /// The node has no evidence that the file was ever fully fetched. This includes files that were evicted long ago.
    NeverFetched,
    /// The file was evicted to make room for other objects.
    Evicted,
    /// The file exceeds the cache's maximum object size.
    TooLarge,
    /// The file is protected from eviction, but was damaged or is on an unreachable disk or member.
    Lost,
    /// `--include` or `--exclude` has left the file out, so its artifact is complete without it.
    NotChosen,
}

impl MissingReason {
    /// Returns the reason as a phrase for messages, such as `"was evicted"`.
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
    /// The path at which clients get the file. It differs from `path` only for an own file that an update has replaced.
    pub fn link(&self) -> &str {
        ArtifactRecord::link_at(&self.path)
    }

    /// Returns the key prefix shared by the cache objects of the file's body, or `None` if the body's key is unknown.
    pub fn stem(&self) -> Option<&str> {
        Some(ResponseKey::parse(self.body_key.as_ref()?).kept_stem())
    }

    /// Returns why this file is missing, if that makes its artifact incomplete. Returns `None` if the file is stored or deliberately
    /// omitted.
    pub fn incomplete_reason(&self) -> Option<MissingReason> {
        self.missing.filter(|reason| *reason != MissingReason::NotChosen)
    }
}

impl Artifact {
    /// Returns the artifact name including its exact commit, digest or version.
    pub fn versioned_name(&self) -> ArtifactName {
        ArtifactName { version: self.revision.clone(), ..self.name.clone() }
    }

    /// Returns this version's ledger ID, whether or not the ledger contains it. Returns `None` if the revision is unknown, or the ledger
    /// does not record this kind of artifact.
    pub(crate) fn item_id(&self) -> Option<ItemId> {
        let kind = self.name.kind.record_kind()?;
        let mirror = MirrorId::new(kind.name(), &self.route.root()?);
        Some(RepositoryId::new(mirror, &self.name.repository).version(self.revision.as_deref()?))
    }

    /// Whether `version` matches this artifact's revision, or one of its branches or tags. `None` matches every artifact.
    pub fn has_version(&self, version: Option<&str>) -> bool {
        let Some(version) = version else { return true };
        let may_be_abbreviated =
            self.name.kind.family() == Family::Hub && version.len() >= MIN_COMMIT_DIGITS;
        let matches_revision = |revision: &str| {
            revision == version || may_be_abbreviated && revision.starts_with(version)
        };
        self.revision.as_deref().is_some_and(matches_revision)
            || self.pointers.iter().any(|pointer| pointer == version)
    }

    /// Whether the model was imported from a local folder, and so exists at no origin.
    pub fn is_own(&self) -> bool {
        self.records.iter().any(|record| record.is_own)
    }

    /// Whether the service has withdrawn one of the version's files.
    pub fn is_withdrawn(&self) -> bool {
        !self.withdrawn_files.is_empty()
    }

    /// The message with which `deny` or `deny_file` refuses this version.
    pub fn denial(&self) -> Option<String> {
        self.route.denial(&self.name.repository, self.revision.as_deref())
    }

    /// Whether clients get this version if they name no version.
    pub fn is_default(&self) -> bool {
        self.name.kind.default_version().is_some_and(|default| self.has_version(Some(default)))
    }

    /// Whether every client can pull the artifact while the origin is unavailable.
    pub fn is_complete(&self) -> bool {
        self.has_all_parts() && !self.lacks_digest_url && self.fault.is_none()
    }

    /// Whether the artifact's file lists and files are all stored. Such an artifact can be exported, and its tags do not fall back to an
    /// earlier version.
    pub(crate) fn has_all_parts(&self) -> bool {
        self.is_listed
            && !self.has_lost_lists
            && self.files.iter().all(|file| file.incomplete_reason().is_none())
    }

    /// Returns the number of kept files that are missing.
    pub fn lost_file_count(&self) -> usize {
        self.files.iter().filter(|file| file.missing == Some(MissingReason::Lost)).count()
    }

    /// Returns the total size of the artifact's files, excluding deliberately omitted files. Returns `None` if the file list or a length is
    /// unknown.
    pub fn bytes(&self) -> Option<u64> {
        let chosen_files =
            self.files.iter().filter(|file| file.missing != Some(MissingReason::NotChosen));
        let mut lens = chosen_files.map(|file| file.len);
        lens.try_fold(0_u64, |sum, len| Some(sum.saturating_add(len?))).filter(|_| self.is_listed)
    }

    /// Iterates over the artifact's cache objects as `(key, stored bytes)`. The size is 0 for objects other than file bodies.
    pub fn objects(&self) -> impl Iterator<Item = (&str, u64)> {
        let files = self
            .files
            .iter()
            .filter_map(|file| Some((file.body_key.as_deref()?, file.stored_bytes)));
        let other_keys =
            self.keys.iter().chain(self.documents.iter().map(|document| &document.key));
        files.filter(|(_, bytes)| *bytes > 0).chain(other_keys.map(|key| (key.as_str(), 0)))
    }

    /// Returns the number of stored bytes, summed over the artifact's files.
    pub fn stored_bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.stored_bytes))
    }
}
