//! [`ArtifactRecord`]: what one version of a model, an image or a package consists of.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::names::is_target;
use crate::digest::Digest;

/// The kinds of mirrors whose artifacts have records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordKind {
    /// Models, datasets, spaces and kernels.
    HuggingFace,
    /// Images, and all else that an OCI registry holds.
    Docker,
    /// Python packages.
    PyPi,
    /// Packages of npm.
    Npm,
}

/// One version of a model, an image or a package. Except for an image, its JSON is the configuration of its manifest in a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactRecord {
    /// The kind of its mirror.
    pub kind: RecordKind,
    /// The name of the model, image or package.
    pub repository: String,
    /// Its commit, digest or version.
    pub version: String,
    /// The branches and tags that point to it.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// All of its files, also those whose bytes the bundle lacks.
    pub files: Vec<RecordedFile>,
    /// What npm needs to know to install it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<Map<String, Value>>,
    /// For npm: when it was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The path of the mirror that it has come through. A bundle leaves out the usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    /// Whether its node has another mirror of its kind, which clients use unless they name this one.
    #[serde(default, rename = "extra", skip_serializing_if = "std::ops::Not::not")]
    pub is_extra: bool,
    /// For a model: whether it was made from a folder, so that its service has no say about its name.
    #[serde(default, rename = "own", skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
    /// For pypi: the folder of the index that lists it, unless that is `simple/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<String>,
    /// For an image: the tags of its signatures and attestations, with their digests. Their manifests and layers are among `files`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<String, String>,
    /// For an image: those of its manifests that have a subject, by their digests.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub referrers: BTreeMap<String, Referrer>,
}

/// A manifest that says something about another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Referrer {
    /// The digest of the other one.
    pub subject: String,
    /// Its entry in the list of referrers.
    pub descriptor: Value,
}

/// A file of a [`ArtifactRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecordedFile {
    /// Its name in the artifact. For an image, `manifests/DIGEST` or `blobs/DIGEST`.
    pub name: String,
    /// Its length.
    pub size: u64,
    /// The digest by which its service knows it.
    #[serde(with = "as_text")]
    pub digest: Digest,
    /// For pypi: the percent-encoded folder below the mirror's path in which it lies, with a slash at its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// For pypi: the versions of Python that it is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requires_python: Option<String>,
    /// For pypi: why it was withdrawn, which may be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub yanked: Option<String>,
    /// For pypi: when it was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload_time: Option<String>,
    /// The path below the mirror's that lock files have for it, unless that is [`ArtifactRecord::path_of`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Whether the operator has chosen to go without it.
    #[serde(default, rename = "omitted", skip_serializing_if = "std::ops::Not::not")]
    pub is_omitted: bool,
    /// The digits of the blob with its bytes. `None`: the bundle lacks them.
    #[serde(skip)]
    pub blob: Option<String>,
    /// Set for the manifest of an image.
    #[serde(skip)]
    pub media_type: Option<&'static str>,
}

impl RecordedFile {
    /// A file whose bytes the bundle lacks so far.
    pub fn new(name: String, size: u64, digest: Digest) -> Self {
        let (folder, requires_python, yanked, upload_time) = (None, None, None, None);
        let (blob, media_type) = (None, None);
        Self {
            name,
            size,
            digest,
            folder,
            requires_python,
            yanked,
            upload_time,
            path: None,
            is_omitted: false,
            blob,
            media_type,
        }
    }

    /// The paths of the folders in its name, from the top.
    pub(crate) fn folders(&self) -> impl Iterator<Item = &str> {
        self.name.match_indices('/').map(|(end, _)| &self.name[..end])
    }
}

impl ArtifactRecord {
    /// An artifact without files.
    pub fn new(kind: RecordKind, repository: String, version: String) -> Self {
        let (tags, files, document, time, mirror, is_extra, index, signatures, referrers) =
            Default::default();
        Self {
            kind,
            repository,
            version,
            tags,
            files,
            document,
            time,
            mirror,
            is_extra,
            is_own: false,
            index,
            signatures,
            referrers,
        }
    }

    /// Its name in commands, with its version.
    pub fn name(&self) -> String {
        format!("{}:{}@{}", self.kind.name(), self.repository, self.version)
    }

    /// The percent-encoded path below the mirror's at which an import stores a file.
    pub fn path_of(&self, file: &RecordedFile) -> String {
        self.kind.rules().path_of(self, file)
    }

    /// The paths at which a file may be stored.
    pub fn places_of(&self, file: &RecordedFile) -> Vec<String> {
        file.path.iter().cloned().chain([self.path_of(file)]).collect()
    }

    /// The files that make it complete.
    pub fn chosen_files(&self) -> impl Iterator<Item = &RecordedFile> {
        self.files.iter().filter(|file| !file.is_omitted)
    }

    /// Adds a file of a package that clients have asked for at `path`.
    pub(super) fn add_at(&mut self, mut file: RecordedFile, path: &str) {
        if is_target(path) && path != self.path_of(&file) {
            file.path = Some(path.to_owned());
        }
        self.files.push(file);
    }

    /// Adds the files and attachments that another record has besides.
    pub fn extend(&mut self, other: &Self) {
        let mut others: BTreeMap<_, _> =
            other.files.iter().map(|file| (&file.name, file)).collect();
        for file in &mut self.files {
            file.is_omitted &= others.remove(&file.name).is_none_or(|same| same.is_omitted);
        }
        self.files.extend(others.into_values().cloned());
        self.is_own |= other.is_own;
        self.referrers.extend(other.referrers.clone());
        for (tag, digest) in &other.signatures {
            self.signatures.entry(tag.clone()).or_insert_with(|| digest.clone());
        }
        self.document = self.document.take().or_else(|| other.document.clone());
        self.time = self.time.take().or_else(|| other.time.clone());
    }
}

mod as_text {
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    use crate::digest::Digest;

    pub(super) fn serialize<S: Serializer>(digest: &Digest, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(digest)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Digest, D::Error> {
        String::deserialize(from)?.parse().map_err(|()| D::Error::custom("a digest is not valid"))
    }
}
