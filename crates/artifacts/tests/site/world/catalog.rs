//! The versions that exist, with their names, paths and bytes.
use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use serde_json::json;
use sha2::{Digest as _, Sha256, Sha512};
use straightway_testing::random_bytes;

/// The versions of each repository.
pub(crate) const VERSIONS: u8 = 3;
pub(crate) const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// Too long for a copy on each member that relays it.
const FILE_BYTES: usize = 40_000;
/// More than a quarter of a cache, so a cluster stripes it.
const LARGE_FILE_BYTES: usize = 2_200_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Repository {
    Model,
    /// A model with the same weights as [`Self::Model`], in a repository with Git's SHA-256.
    Sibling,
    /// A model that needs a login.
    Gated,
    /// A model whose weights are striped.
    Large,
    /// A model that is imported from a folder. The hub has another one of its name.
    Own,
    Image,
    Package,
    /// A model whose weights have only a Xet hash, and another kind of tag in each version.
    Xet,
}

/// Versions 0 and 1 of a model or an image share their largest file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) repository: Repository,
    pub(crate) number: u8,
}

/// A branch of a model, or a tag of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tag {
    Default,
    Stable,
}

#[derive(Debug, Clone)]
pub(crate) struct File {
    /// Its name in a model.
    pub(crate) name: &'static str,
    /// Its path at the service.
    pub(crate) path: String,
    pub(crate) bytes: Bytes,
    /// Its SHA-256 in hex.
    pub(crate) digest: String,
}

struct Content {
    revision: String,
    files: Vec<File>,
}

static CONTENTS: LazyLock<BTreeMap<Version, Content>> = LazyLock::new(|| {
    let versions = Repository::ALL.into_iter().flat_map(Repository::versions);
    versions.map(|version| (version, content(version))).collect()
});

impl Repository {
    pub(crate) const ALL: [Self; 8] = [
        Self::Model,
        Self::Sibling,
        Self::Gated,
        Self::Large,
        Self::Own,
        Self::Image,
        Self::Package,
        Self::Xet,
    ];

    /// The repositories for which there are updates by `export --kept`.
    pub(crate) const WITH_KEPT_UPDATES: [Self; 3] = [Self::Model, Self::Own, Self::Image];

    /// The name of its mirror's preset.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Image => "docker",
            Self::Package => "npm",
            _ => "huggingface",
        }
    }

    /// Its name at the service.
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Model => "org/model",
            Self::Sibling => "org/sibling",
            Self::Xet => "org/xet",
            Self::Gated => "org/gated",
            Self::Large => "org/large",
            Self::Own => "team/own",
            Self::Image => "team/app",
            Self::Package => "left-pad",
        }
    }

    /// Its name in commands, which also stands for its default tag.
    pub(crate) fn name(self) -> String {
        format!("{}:{}", self.kind(), self.path())
    }

    pub(crate) fn version(self, number: u8) -> Version {
        Version { repository: self, number }
    }

    pub(crate) fn versions(self) -> impl Iterator<Item = Version> {
        (0..VERSIONS).map(move |number| self.version(number))
    }

    pub(crate) fn tag_name(self, tag: Tag) -> &'static str {
        match (tag, self) {
            (Tag::Stable, _) => "stable",
            (Tag::Default, Self::Image | Self::Package) => "latest",
            (Tag::Default, _) => "main",
        }
    }

    /// Its name in commands, with a tag.
    pub(crate) fn name_with(self, tag: Tag) -> String {
        let separator = if self == Self::Image { ':' } else { '@' };
        format!("{}{separator}{}", self.name(), self.tag_name(tag))
    }

    /// The path at the service whose body tells where the default tag leads.
    pub(crate) fn tag_path(self) -> String {
        self.path_of(Tag::Default)
    }

    /// The same for any tag of a model or an image.
    pub(crate) fn path_of(self, tag: Tag) -> String {
        let tag = self.tag_name(tag);
        match self {
            Self::Image => format!("/v2/{}/manifests/{tag}", self.path()),
            Self::Package => format!("/{}", self.path()),
            _ => format!("/{}/resolve/{tag}/config.json", self.path()),
        }
    }

    /// The version that such a body stands for.
    pub(crate) fn tagged_by(self, body: &[u8]) -> Option<Version> {
        if self != Self::Package {
            return self.versions().find(|version| version.files()[0].bytes == body);
        }
        let document: serde_json::Value = serde_json::from_slice(body).ok()?;
        self.versions().find(|version| document["dist-tags"]["latest"] == version.revision())
    }

    /// The path at a node for a path at the service.
    pub(crate) fn at_node(self, path: &str) -> String {
        match self {
            Self::Image => path.to_owned(),
            _ => format!("/{}{path}", self.kind()),
        }
    }
}

impl Version {
    /// The version with this name in commands.
    pub(crate) fn named(name: &str) -> Option<Self> {
        CONTENTS.keys().copied().find(|version| version.name() == name)
    }

    /// Its commit, the digest of its manifest, or its number.
    pub(crate) fn revision(self) -> &'static str {
        &CONTENTS[&self].revision
    }

    pub(crate) fn name(self) -> String {
        format!("{}@{}", self.repository.name(), self.revision())
    }

    /// The first one is in no other version.
    pub(crate) fn files(self) -> &'static [File] {
        &CONTENTS[&self].files
    }

    pub(crate) fn shares_last_file(self, other: Self) -> bool {
        let digest = |version: Self| version.files().last().map(|file| &file.digest);
        digest(self) == digest(other)
    }

    /// Whether another version has a file of this one at the same path, as images do with layers.
    pub(crate) fn shares_path(self, file: &File) -> bool {
        let others = self.repository.versions().filter(|other| *other != self);
        others.flat_map(Self::files).any(|other| other.path == file.path)
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{}", self.repository, self.number)
    }
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

/// The digest of a tarball, as the page of its package states it.
pub(crate) fn integrity(tarball: &File) -> String {
    format!("sha512-{}", BASE64.encode(&Sha512::digest(&tarball.bytes)))
}

fn content(version: Version) -> Content {
    let Version { repository, number } = version;
    let family = if repository == Repository::Sibling { Repository::Model } else { repository };
    let shared_len = if repository == Repository::Large { LARGE_FILE_BYTES } else { FILE_BYTES };
    let shared = random_bytes(100 * family as u64 + u64::from(number / 2) + 1, shared_len);
    let config = json!({ "of": format!("{version:?}") }).to_string().into_bytes();
    let file = |name, path: String, bytes: Vec<u8>| File {
        name,
        path,
        digest: sha256(&bytes),
        bytes: bytes.into(),
    };
    let name = repository.path();
    match repository {
        Repository::Image => {
            let blob = |bytes: Vec<u8>| {
                file("blob", format!("/v2/{name}/blobs/sha256:{}", sha256(&bytes)), bytes)
            };
            let [config, layer] = [config, shared].map(blob);
            let manifest = manifest(&config, &layer);
            let revision = format!("sha256:{}", sha256(&manifest));
            let manifest = file("manifest", format!("/v2/{name}/manifests/{revision}"), manifest);
            Content { revision, files: vec![manifest, config, layer] }
        }
        Repository::Package => {
            let revision = format!("1.{number}.0");
            let path = format!("/{name}/-/{name}-{revision}.tgz");
            Content { revision, files: vec![file("tarball", path, [config, shared].concat())] }
        }
        _ => {
            let digits = if repository == Repository::Sibling { 64 } else { 40 };
            let revision = sha256(&config)[..digits].to_owned();
            let files = [("config.json", config), ("weights", shared)].map(|(file_name, bytes)| {
                file(file_name, format!("/{name}/resolve/{revision}/{file_name}"), bytes)
            });
            Content { revision, files: files.into() }
        }
    }
}

pub(super) fn manifest(config: &File, layer: &File) -> Vec<u8> {
    let descriptor = |media_type: &str, file: &File| json!({ "mediaType": media_type, "digest": format!("sha256:{}", file.digest), "size": file.bytes.len() });
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": descriptor("application/vnd.oci.image.config.v1+json", config),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", layer)],
    });
    manifest.to_string().into_bytes()
}
