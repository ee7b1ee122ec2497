//! One package of each kind that has no tags and is kept by a lock: its files, its service's index and its lock.
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Write as _};

use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use md5::Md5;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use straightway_testing::random_bytes;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use super::catalog::{VERSIONS, sha256};
use super::service::{Document, Service};

const MODULE: &str = "shop.test/Lib";
/// When the second version of the crate was published, in Unix milliseconds. The others are a year from it.
pub(crate) const SECOND_CRATE_MS: u64 = 1_009_843_200_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockKind {
    Cargo,
    Conda,
    Apt,
    Go,
    Maven,
    GitHub,
}

/// A version of a kind's package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Package(pub(crate) LockKind, pub(crate) u8);

/// The path of a file below its mirror, as clients encode it, and its bytes.
pub(crate) type PackageFile = (String, Bytes);

impl LockKind {
    pub(crate) const ALL: [Self; 6] =
        [Self::Cargo, Self::Conda, Self::Apt, Self::Go, Self::Maven, Self::GitHub];

    pub(crate) fn preset(self) -> &'static str {
        match self {
            Self::Cargo => "crates",
            Self::Conda => "conda",
            Self::Apt => "apt",
            Self::Go => "go",
            Self::Maven => "maven",
            Self::GitHub => "github",
        }
    }

    /// The path of its mirror, both at a node and at the service.
    pub(crate) fn root(self) -> String {
        format!("/{}/", self.preset())
    }

    /// The package's name in commands.
    pub(crate) fn name(self) -> String {
        let repository = match self {
            Self::Cargo => "inflector",
            Self::Conda => "shop/lib",
            Self::Apt => "libshop",
            Self::Go => MODULE,
            Self::Maven => "test.shop:lib",
            Self::GitHub => "shop/tool",
        };
        format!("{}:{repository}", self.preset())
    }

    pub(crate) fn packages(self) -> impl Iterator<Item = Package> {
        (0..VERSIONS).map(move |number| Package(self, number))
    }

    /// The path of the document that lists the versions.
    pub(crate) fn index_path(self) -> Option<&'static str> {
        match self {
            Self::Cargo => Some("in/fl/inflector"),
            Self::Conda => Some("shop/noarch/repodata.json"),
            Self::Apt => Some("dists/stable/main/binary-amd64/Packages"),
            Self::Go => Some("shop.test/%21lib/@v/list"),
            Self::Maven => Some("test/shop/lib/maven-metadata.xml"),
            Self::GitHub => None,
        }
    }

    /// The path of a file of the package that changes with each version.
    pub(crate) fn snapshot_path(self) -> Option<&'static str> {
        match self {
            Self::Maven => Some("test/shop/lib/2-SNAPSHOT/lib-2-SNAPSHOT.jar"),
            Self::GitHub => Some("shop/tool/archive/refs/heads/main.tar.gz"),
            Self::Cargo | Self::Conda | Self::Apt | Self::Go => None,
        }
    }

    /// The path of a write that changes the package, but none of its files.
    pub(crate) fn upload_path(self) -> &'static str {
        match self {
            Self::Cargo => "api/v1/crates/new",
            Self::Maven => "test/shop/lib/3.0/lib-3.0.jar",
            Self::GitHub => "shop/tool.git/git-receive-pack",
            Self::Conda | Self::Apt | Self::Go => "upload",
        }
    }

    /// The rows of an index, in the form of [`Package::row`].
    pub(crate) fn rows_in(self, index: &str) -> Vec<Value> {
        let parse = |text| serde_json::from_str(text).unwrap_or_else(|_| Value::from(text));
        match self {
            Self::Cargo => index.lines().map(parse).collect(),
            Self::Conda => {
                let rows = parse(index)["packages.conda"].as_object().cloned();
                rows.expect("a list of packages").into_values().collect()
            }
            Self::Apt => index.split_terminator("\n\n").map(|row| row.trim().into()).collect(),
            Self::Go | Self::GitHub => index.lines().map(Value::from).collect(),
            Self::Maven => {
                let elements = index.split("<version>").skip(1);
                elements.map(|rest| rest.split('<').next().into()).collect()
            }
        }
    }

    /// The lock of these versions, as a machine writes it that uses the node at `node_url`.
    pub(crate) fn lock(self, node_url: &str, packages: &[Package]) -> String {
        let mirror = format!("{node_url}{}", self.root());
        let head = match self {
            Self::Conda => "@EXPLICIT\n".to_owned(),
            Self::Apt => ["InRelease", "main/binary-amd64/Packages.xz"]
                .map(|path| format!("'{mirror}dists/stable/{path}' list 0 \n"))
                .concat(),
            _ => String::new(),
        };
        head + &packages.iter().map(|package| package.locked(&mirror)).collect::<String>()
    }

    /// Makes the service offer all versions but the `withdrawn` ones.
    pub(crate) fn publish(self, service: &Service, withdrawn: &BTreeSet<Package>) {
        let packages: Vec<_> = self.packages().filter(|it| !withdrawn.contains(it)).collect();
        let root = self.root();
        let files = packages.iter().flat_map(|package| package.files());
        let files = files.map(|(path, bytes)| (path.replace("-/crates/", "files/"), bytes));
        let indexes = self.indexes(&service.url(), &packages).into_iter();
        let indexes = indexes.map(|(path, text)| (path.to_owned(), text.into()));
        let documents = &mut service.state().documents;
        documents.retain(|path, _| !path.starts_with(&root));
        documents.extend(files.chain(indexes).map(|(path, bytes)| {
            let path = format!("{root}{}", percent_decode_str(&path).decode_utf8_lossy());
            (path, Document { media_type: "application/octet-stream", bytes })
        }));
    }

    /// The service's documents about `packages`, by their paths.
    fn indexes(self, service_url: &str, packages: &[Package]) -> Vec<(&'static str, String)> {
        let Some(path) = self.index_path() else { return Vec::new() };
        let join = |before: &str, after: &str| -> String {
            let rows = packages.iter().map(|package| match package.row() {
                Value::String(text) => text,
                row => row.to_string(),
            });
            rows.map(|row| [before, &row, after].concat()).collect()
        };
        match self {
            Self::Cargo => {
                let config = json!({ "dl": format!("{service_url}{}files", self.root()) });
                let mut documents = vec![("config.json", config.to_string())];
                // A registry has no index for a crate without versions.
                if !packages.is_empty() {
                    documents.push((path, join("", "\n")));
                }
                documents
            }
            Self::Conda => {
                let rows: BTreeMap<_, _> =
                    packages.iter().map(|it| (it.conda_file_name(), it.row())).collect();
                let index = json!({ "info": { "subdir": "noarch" }, "packages.conda": rows });
                vec![(path, index.to_string())]
            }
            Self::Apt => {
                let list = join("", "\n\n");
                let release = format!(
                    "Origin: Shop\nSuite: stable\nDate: Mon, 01 Jan 2024 00:00:00 UTC\nArchitectures: amd64\nComponents: main\n\
                     SHA256:\n {} {} main/binary-amd64/Packages\n",
                    sha256(list.as_bytes()),
                    list.len()
                );
                vec![(path, list), ("dists/stable/Release", release)]
            }
            Self::Go | Self::GitHub => vec![(path, join("", "\n"))],
            Self::Maven => {
                let versions = join("<version>", "</version>");
                let versioning =
                    format!("<versioning><versions>{versions}</versions></versioning>");
                vec![(path, format!("<metadata>{versioning}</metadata>"))]
            }
        }
    }
}

impl Package {
    pub(crate) fn name(self) -> String {
        format!("{}@{}", self.0.name(), self.version())
    }

    /// The last one is the largest, and a client cannot install the version without it.
    pub(crate) fn files(self) -> Vec<PackageFile> {
        let version = self.version();
        let payload = self.payload();
        match self.0 {
            LockKind::Cargo => vec![(format!("-/crates/Inflector/{version}/download"), payload)],
            LockKind::Conda => vec![(format!("shop/noarch/{}", self.conda_file_name()), payload)],
            LockKind::Apt => vec![(self.deb_path().replace('+', "%2b"), payload)],
            LockKind::Go => {
                let path = |extension| format!("shop.test/%21lib/@v/{version}.{extension}");
                vec![
                    (path("info"), json!({ "Version": version }).to_string().into()),
                    (path("mod"), self.go_mod().into()),
                    (path("zip"), zip_of(&self.go_source_name(), &payload)),
                ]
            }
            LockKind::Maven => {
                let path = |extension| format!("test/shop/lib/{version}/lib-{version}.{extension}");
                let pom = format!("<project><version>{version}</version></project>");
                vec![(path("pom"), pom.into()), (path("jar"), payload)]
            }
            LockKind::GitHub => {
                let source = format!("the source of {version}").into();
                vec![
                    (format!("shop/tool/archive/refs/tags/{version}.tar.gz"), source),
                    (format!("shop/tool/releases/download/{version}/tool.bin"), payload),
                ]
            }
        }
    }

    /// Its entry in the index.
    pub(crate) fn row(self) -> Value {
        let version = self.version();
        let payload = self.payload();
        let digest = sha256(&payload);
        let size = payload.len();
        match self.0 {
            LockKind::Cargo => {
                let features = json!({ "default": ["heavy"], "heavy": [] });
                let published = format!("200{}-01-01T00:00:00Z", self.1 + 1);
                json!({ "name": "Inflector", "vers": version, "deps": [], "cksum": digest, "features": features, "yanked": false, "pubtime": published })
            }
            LockKind::Conda => {
                json!({ "name": "lib", "version": version, "build": "0", "build_number": 0, "depends": ["base >=1"], "sha256": digest, "size": size })
            }
            LockKind::Apt => Value::from(format!(
                "Package: libshop\nVersion: 2:{version}\nArchitecture: amd64\nDescription: a library\n with a second line\n\
                 Filename: {}\nSize: {size}\nSHA256: {digest}",
                self.deb_path()
            )),
            LockKind::Go | LockKind::Maven | LockKind::GitHub => version.into(),
        }
    }

    /// The hash of its last file, as a lock states it.
    pub(crate) fn locked_hash(self) -> Option<String> {
        match self.0 {
            LockKind::Go => Some(go_hash(&self.go_source_name(), &self.payload())),
            LockKind::GitHub => None,
            _ => Some(sha256(&self.payload())),
        }
    }

    /// The MD5 that conda's older locks state in place of [`Self::locked_hash`].
    pub(crate) fn md5(self) -> String {
        HEXLOWER.encode(&Md5::digest(self.payload()))
    }

    /// Its lines in a lock. `mirror` is the URL of its mirror.
    fn locked(self, mirror: &str) -> String {
        let version = self.version();
        let hash = self.locked_hash().unwrap_or_default();
        let lines_of_files = |line: &dyn Fn(&str, &Bytes) -> String| -> String {
            self.files().iter().map(|(path, bytes)| line(path, bytes) + "\n").collect()
        };
        match self.0 {
            LockKind::Cargo => format!(
                "[[package]]\nname = 'Inflector'\nversion = '{version}'\nsource = 'registry+https://git.test/crates.io-index'\nchecksum = '{hash}'\n"
            ),
            LockKind::Conda => lines_of_files(&|path, _| format!("{mirror}{path}#{hash}")),
            LockKind::Apt => lines_of_files(&|path, bytes| {
                let size = bytes.len();
                format!("'{mirror}{path}' libshop_2%3a{version}_amd64.deb {size} SHA256:{hash}")
            }),
            LockKind::Go => {
                let manifest_hash = go_hash("go.mod", self.go_mod().as_bytes());
                format!("{MODULE} {version} {hash}\n{MODULE} {version}/go.mod {manifest_hash}\n")
            }
            LockKind::Maven => {
                lines_of_files(&|path, bytes| format!("{}  ./{path}", sha256(bytes)))
            }
            LockKind::GitHub => lines_of_files(&|path, _| format!("{mirror}{path}")),
        }
    }

    /// The order of these is not that of their texts.
    fn version(self) -> String {
        let minor = self.1 + 9;
        match self.0 {
            LockKind::Cargo => format!("1.{minor}.0+c.1"),
            LockKind::Conda | LockKind::Maven => format!("1.{minor}.0"),
            LockKind::Apt => format!("1.{minor}-1+b1"),
            LockKind::Go | LockKind::GitHub => format!("v1.{minor}.0"),
        }
    }

    fn payload(self) -> Bytes {
        random_bytes(2000 + 10 * self.0 as u64 + u64::from(self.1), 40_000).into()
    }

    fn conda_file_name(self) -> String {
        format!("lib-{}-0.conda", self.version())
    }

    fn deb_path(self) -> String {
        format!("pool/main/libs/libshop/libshop_{}_amd64.deb", self.version())
    }

    fn go_mod(self) -> String {
        format!("module {MODULE} // {}\n", self.version())
    }

    fn go_source_name(self) -> String {
        format!("{MODULE}@{}/lib.go", self.version())
    }
}

/// The hash that `go.sum` has for a single file.
fn go_hash(name: &str, content: &[u8]) -> String {
    format!("h1:{}", BASE64.encode(&Sha256::digest(format!("{}  {name}\n", sha256(content)))))
}

fn zip_of(name: &str, content: &[u8]) -> Bytes {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    archive.start_file(name, options).expect("an entry");
    archive.write_all(content).expect("memory");
    archive.finish().expect("an archive").into_inner().into()
}
