//! The packages and the image that a team publishes, and a stranger's ones of the same names at the service.
use std::fmt;

use bytes::Bytes;
use serde_json::{Value, json};
use straightway_testing::random_bytes;

use super::catalog::{File, integrity, manifest, sha256};

/// The beginning of all their names.
pub(crate) const TEAM: &str = "acme";
/// By the number of a release. A member copies the first file only once it is hot, and the second one whenever it relays it.
const FILE_BYTES: [usize; 2] = [40_000, 2_000];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Npm,
    Wheel,
    Image,
}

/// A version of a package, or a tag of the image.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release {
    pub(crate) kind: Kind,
    pub(crate) number: u8,
}

/// Which bytes a release has. All have the same length, so that only a digest tells them apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Build {
    First,
    Second,
    Stranger,
}

/// Another site's bundle with `build` of a package's `release`, and the first build of its other release.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Delivery {
    pub(crate) release: Release,
    pub(crate) build: Build,
    /// The build that the earlier bundle had, if this one is an update.
    pub(crate) base: Option<Build>,
}

impl Delivery {
    pub(crate) fn builds(self) -> [(Release, Build); 2] {
        let other = Release { number: 1 - self.release.number, ..self.release };
        [(self.release, self.build), (other, Build::First)]
    }
}

impl Build {
    pub(crate) const ALL: [Self; 3] = [Self::First, Self::Second, Self::Stranger];
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Npm, Self::Wheel, Self::Image];

    pub(crate) fn repository(self) -> &'static str {
        match self {
            Self::Npm => "acme-ui",
            Self::Wheel => "acme-lib",
            Self::Image => "acme/app",
        }
    }

    /// Its name in commands.
    pub(crate) fn name(self) -> String {
        let preset = match self {
            Self::Npm => "npm",
            Self::Wheel => "pypi",
            Self::Image => "docker",
        };
        format!("{preset}:{}", self.repository())
    }

    /// The path at a node for a path below the root of the service.
    pub(crate) fn at_node(self, path: &str) -> String {
        match self {
            Self::Npm => format!("/npm{path}"),
            Self::Wheel => format!("/pypi{path}"),
            Self::Image => path.to_owned(),
        }
    }

    pub(crate) fn releases(self) -> [Release; 2] {
        [0, 1].map(|number| Release { kind: self, number })
    }
}

impl Release {
    pub(crate) fn version(self) -> String {
        format!("1.{}.0", self.number)
    }

    /// Its name in commands. That of an image stands for its first build.
    pub(crate) fn name(self) -> String {
        let version = match self.kind {
            Kind::Image => format!("sha256:{}", sha256(&self.manifest(Build::First))),
            _ => self.version(),
        };
        format!("{}@{version}", self.kind.name())
    }

    /// The tarball, the wheel or the layer.
    pub(crate) fn file(self, build: Build) -> File {
        let seed = 1000 + 100 * self.kind as u64 + 10 * u64::from(self.number) + build as u64;
        let bytes = Bytes::from(random_bytes(seed, FILE_BYTES[usize::from(self.number)]));
        let digest = sha256(&bytes);
        let name = self.kind.repository();
        let version = self.version();
        let path = match self.kind {
            Kind::Npm => format!("/{name}/-/{name}-{version}.tgz"),
            Kind::Wheel => {
                format!("/packages/{}-{version}-py3-none-any.whl", name.replace('-', "_"))
            }
            Kind::Image => format!("/v2/{name}/blobs/sha256:{digest}"),
        };
        File { name: "file", path, bytes, digest }
    }

    /// The path of the same bytes for a second platform. Only the team's second wheel has one.
    pub(crate) fn twin_path(self) -> Option<String> {
        let has_twin = self.kind == Kind::Wheel && self.number == 1;
        has_twin.then(|| self.file(Build::First).path.replace("-any.", "-win_amd64."))
    }

    /// The configuration of an image.
    pub(crate) fn config(self) -> File {
        let bytes = Bytes::from(json!({ "of": self.version() }).to_string());
        let digest = sha256(&bytes);
        let path = format!("/v2/{}/blobs/sha256:{digest}", self.kind.repository());
        File { name: "config", path, bytes, digest }
    }

    pub(crate) fn manifest(self, build: Build) -> Vec<u8> {
        manifest(&self.config(), &self.file(build))
    }

    /// The path of the page or the manifest from which a client learns the digest of the file.
    pub(crate) fn page_path(self) -> String {
        let name = self.kind.repository();
        match self.kind {
            Kind::Npm => format!("/{name}"),
            Kind::Wheel => format!("/simple/{name}/"),
            Kind::Image => format!("/v2/{name}/manifests/{}", self.version()),
        }
    }

    /// The digest of `file`, as that page states it.
    pub(crate) fn stated_digest(self, file: &File) -> String {
        if self.kind == Kind::Npm { integrity(file) } else { file.digest.clone() }
    }

    /// The stranger's page, whose links begin with `root`.
    pub(crate) fn strangers_page(self, root: &str) -> Vec<u8> {
        let name = self.kind.repository();
        let files = self.kind.releases().map(|release| (release, release.file(Build::Stranger)));
        match self.kind {
            Kind::Npm => {
                let versions = files.iter().map(|(release, file)| {
                    let tarball = format!("{root}{}", file.path);
                    let dist = json!({ "tarball": tarball, "integrity": integrity(file) });
                    let version = release.version();
                    (version.clone(), json!({ "name": name, "version": version, "dist": dist }))
                });
                let versions: Value = versions.collect();
                let tags = json!({ "latest": self.version() });
                json!({ "name": name, "dist-tags": tags, "versions": versions }).to_string().into()
            }
            Kind::Wheel => {
                let links = files.map(|(_, File { path, digest, .. })| {
                    let name = path.trim_start_matches("/packages/");
                    format!("<a href=\"{root}{path}#sha256={digest}\">{name}</a>\n")
                });
                format!("<html><body>\n{}</body></html>", links.concat()).into()
            }
            Kind::Image => self.manifest(Build::Stranger),
        }
    }
}

impl fmt::Debug for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{}", self.kind, self.number)
    }
}
