//! [`BundledArtifact`]: one version of a model, an image or a package in a bundle, and the checks of its names.
use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use super::archive::{MAX_ENTRY_BYTES, is_lower_hex};
use super::error::{BundleError, shown};
use crate::digest::{Algorithm, Digest};
use crate::hub_path::{COMMIT, is_repository};
use crate::preset::{decoded, file_name};
use crate::presets::named;

/// Longest name, version or path. A key of the cache has 2 KiB.
const MAX_NAME_BYTES: usize = 1024;
/// Most branches and tags of one version. Each gets a stored copy of its description.
pub(super) const MAX_TAGS: usize = 64;
const IN_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const IN_PATH: &AsciiSet = &IN_SEGMENT.remove(b'/');

/// The kinds of mirrors whose content travels in bundles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BundleKind {
    /// Models, datasets, spaces and kernels.
    HuggingFace,
    /// Images, and all else that an OCI registry holds.
    Docker,
    /// Python packages.
    PyPi,
    /// Packages of npm.
    Npm,
}

/// A file below `blobs/sha256/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleBlob {
    /// The digits of its SHA-256.
    pub hex: String,
    /// Its length.
    pub len: u64,
}

/// One version of a model, an image or a package. Except for an image, its JSON is the configuration of its manifest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BundledArtifact {
    /// The kind of its mirror.
    pub kind: BundleKind,
    /// The name of the model, image or package.
    pub repository: String,
    /// Its commit, digest or version.
    pub version: String,
    /// The branches and tags that point to it.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// All of its files, also those whose bytes the bundle lacks.
    pub files: Vec<BundledFile>,
    /// What npm needs to know to install it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<Map<String, Value>>,
}

/// A file of a [`BundledArtifact`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BundledFile {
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
    /// The digits of the blob with its bytes. `None`: the bundle lacks them.
    #[serde(skip)]
    pub blob: Option<String>,
    /// Set for the manifest of an image.
    #[serde(skip)]
    pub media_type: Option<&'static str>,
}

impl BundleKind {
    /// The kind of the mirror with this name.
    pub fn of(preset: &str) -> Option<Self> {
        let all = [Self::HuggingFace, Self::Docker, Self::PyPi, Self::Npm];
        all.into_iter().find(|kind| kind.name() == preset)
    }

    /// Its name in `--mirror`.
    pub fn name(self) -> &'static str {
        match self {
            Self::HuggingFace => "huggingface",
            Self::Docker => "docker",
            Self::PyPi => "pypi",
            Self::Npm => "npm",
        }
    }
}

impl BundleBlob {
    /// The blob with these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self { hex: HEXLOWER.encode(&Sha256::digest(bytes)), len: bytes.len() as u64 }
    }
}

impl BundledFile {
    /// A file whose bytes the bundle lacks so far.
    pub fn new(name: String, size: u64, digest: Digest) -> Self {
        let (folder, requires_python, yanked, upload_time) = (None, None, None, None);
        let (blob, media_type) = (None, None);
        Self { name, size, digest, folder, requires_python, yanked, upload_time, blob, media_type }
    }

    /// The paths of the folders in its name, from the top.
    pub(super) fn folders(&self) -> impl Iterator<Item = &str> {
        self.name.match_indices('/').map(|(end, _)| &self.name[..end])
    }
}

impl BundledArtifact {
    /// An artifact without files.
    pub fn new(kind: BundleKind, repository: String, version: String) -> Self {
        Self { kind, repository, version, tags: BTreeSet::new(), files: Vec::new(), document: None }
    }

    /// Its name in commands, with its version.
    pub fn name(&self) -> String {
        format!("{}:{}@{}", self.kind.name(), self.repository, self.version)
    }

    /// The percent-encoded path below the mirror's at which clients ask for a file.
    pub fn path_of(&self, file: &BundledFile) -> String {
        let (repository, name) = (&self.repository, utf8_percent_encode(&file.name, IN_PATH));
        match self.kind {
            BundleKind::HuggingFace => self.in_revision(&self.version, file),
            BundleKind::Docker => format!("{repository}/{}", file.name),
            BundleKind::PyPi => format!("{}{name}", file.folder.as_deref().unwrap_or("packages/")),
            BundleKind::Npm => format!("{repository}/-/{name}"),
        }
    }

    /// The name of the only file of an npm package.
    pub fn tarball(&self) -> String {
        format!("{}-{}.tgz", file_name(&self.repository), self.version)
    }

    /// The path of a model's file in a branch or a commit.
    pub fn in_revision(&self, revision: &str, file: &BundledFile) -> String {
        let name = utf8_percent_encode(&file.name, IN_PATH);
        format!("{}/resolve/{}/{name}", self.repository, segment(revision))
    }

    /// The service's own fields for a file. All are made from checked values.
    pub fn fields_of(&self, file: &BundledFile) -> HeaderMap {
        let mut lines = match self.kind {
            BundleKind::HuggingFace => vec![
                (COMMIT, self.version.clone()),
                ("x-linked-etag", format!("\"{}\"", file.digest.hex())),
                ("x-linked-size", file.size.to_string()),
            ],
            BundleKind::Docker => vec![("docker-content-digest", file.digest.to_string())],
            BundleKind::PyPi | BundleKind::Npm => Vec::new(),
        };
        let media_type = file.media_type.unwrap_or("application/octet-stream");
        lines.push((CONTENT_TYPE.as_str(), media_type.to_owned()));
        let field = |(name, value): (&str, String)| {
            Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
        };
        lines.into_iter().filter_map(field).collect()
    }

    /// Refuses names that could stand for anything else than this artifact.
    pub(super) fn check(&self) -> Result<(), BundleError> {
        let (repository, version) = (&*self.repository, &*self.version);
        let (has_repository, has_version) = match self.kind {
            BundleKind::HuggingFace => (is_repository(repository), is_lower_hex(version, 40)),
            BundleKind::Docker => (is_image(repository), true),
            BundleKind::PyPi => (is_word(repository, "-"), is_word(version, "._-+!")),
            BundleKind::Npm => (is_package(repository), is_word(version, "._-+")),
        };
        require(has_repository && is_path(repository), "the name of a repository", repository)?;
        require(has_version, "a version", version)?;
        if self.tags.len() > MAX_TAGS {
            return Err(BundleError::Oversized(shown(&self.name()), "more than 64 tags"));
        }
        for tag in &self.tags {
            let is_valid = match self.kind {
                BundleKind::HuggingFace => is_path(tag) && !crate::preset::is_hex(tag, 40),
                _ => is_word(tag.strip_prefix('_').unwrap_or(tag), "._-"),
            };
            require(is_valid, "a tag", tag)?;
        }
        let mut names = BTreeSet::new();
        for file in &self.files {
            let is_valid = is_path(&file.name)
                && file.size <= MAX_ENTRY_BYTES
                && names.insert(&file.name)
                && self.may_have(file);
            require(is_valid, "a file of its artifact", &file.name)?;
        }
        Ok(())
    }

    fn may_have(&self, file: &BundledFile) -> bool {
        let algorithm = file.digest.algorithm();
        match self.kind {
            BundleKind::HuggingFace => matches!(algorithm, Algorithm::Sha256 | Algorithm::GitSha1),
            BundleKind::Docker => true,
            BundleKind::PyPi => {
                let path = self.path_of(file);
                let ties = named("pypi").and_then(|preset| preset.ties(&path)).unwrap_or_default();
                // The last two families are those of the folder, and of all projects.
                let projects = &ties.belongs_to[..ties.belongs_to.len().saturating_sub(2)];
                algorithm == Algorithm::Sha256
                    && projects.contains(&self.repository)
                    && !file.name.contains('/')
                    && !file.name.ends_with(".metadata")
                    && file.folder.as_deref().is_none_or(is_folder)
            }
            BundleKind::Npm => algorithm == Algorithm::Sha512 && file.name == self.tarball(),
        }
    }
}

/// The name of a file as a part of a path. Its slashes stay.
pub fn encoded_path(name: &str) -> String {
    utf8_percent_encode(name, IN_PATH).to_string()
}

/// A text as one segment of a path.
pub(super) fn segment(text: &str) -> String {
    utf8_percent_encode(text, IN_SEGMENT).to_string()
}

/// Whether this is a folder at the origin itself.
pub(super) fn is_folder(folder: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+%~".contains(&byte);
    folder.is_empty()
        || folder.bytes().all(is_plain)
            && decoded(folder).strip_suffix('/').is_some_and(is_path)
            && !decoded(folder).starts_with("-/")
}

fn require(holds: bool, what: &'static str, text: &str) -> Result<(), BundleError> {
    if holds { Ok(()) } else { Err(BundleError::name(what, text)) }
}

/// Whether a decoded path stays below the folder that it is appended to.
fn is_path(path: &str) -> bool {
    path.len() <= MAX_NAME_BYTES
        && !path.contains(char::is_control)
        && path.split('/').all(|segment| !segment.is_empty())
        && path.split(['/', '\\', ';']).all(|segment| !matches!(segment, "." | ".."))
}

/// Whether a text begins with a letter or a digit, and has nothing else but these signs.
fn is_word(text: &str, signs: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|one| one.is_ascii_alphanumeric() || signs.contains(one))
}

fn is_image(name: &str) -> bool {
    let (host, path) = name.split_once('/').unwrap_or(("host", name));
    is_word(host, "._-:") && path.split('/').all(|segment| is_word(segment, "._-"))
}

fn is_package(name: &str) -> bool {
    let is_part = |part: &str| is_word(part.trim_start_matches(['_', '-', '$']), "._-~");
    match name.strip_prefix('@') {
        Some(scoped) => {
            scoped.split_once('/').is_some_and(|(scope, own)| is_part(scope) && is_part(own))
        }
        None => is_word(name, "._-~"),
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
