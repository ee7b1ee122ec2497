//! The kinds of services that mirrors know: where each has its index and its files, and how it promises digests.
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use sha2::Digest as _;

/// A preset, and one of the ways in which its services promise a digest which a file must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Apt,
    /// The digest is in the path.
    AptByHash,
    Conda,
    Crates,
    Docker,
    GitHub,
    Go,
    HuggingFace,
    /// A small file, which the hub sends itself with git's hash as its `ETag`.
    HuggingFaceGit,
    /// The digest is in a header.
    Maven,
    /// The digest is in a file beside the artifact.
    MavenSha1File,
    Npm,
    /// The files lie on a second host, with their digest in the path.
    PyPi,
    /// The files lie on the host of the index, with their digest in its links.
    PyPiOneHost,
}

/// What a server has at a path.
#[derive(Debug, Clone)]
pub enum Item {
    /// A body with its fields.
    Document(Bytes, Vec<String>),
    /// The file of a release, with further fields.
    File(usize, Vec<String>),
    /// A redirect with these fields to a signed URL of that file.
    Signed(usize, Vec<String>),
    /// A redirect to a path or URL.
    Moved(String),
}

/// One version of the only package, which is named `demo`.
#[derive(Debug)]
pub struct Release {
    /// The path of its file at the node.
    pub path: String,
    /// What the index says about it at the node.
    pub mention: String,
    /// Its lines in the origin's index.
    pub entry: String,
    /// By their paths at the origin, or their URLs at the second server.
    pub items: Vec<(String, Item)>,
}

impl Kind {
    /// Those that promise a digest.
    pub const VERIFIED: [Self; 9] = [
        Self::AptByHash,
        Self::Crates,
        Self::Docker,
        Self::HuggingFace,
        Self::HuggingFaceGit,
        Self::Maven,
        Self::Npm,
        Self::PyPi,
        Self::PyPiOneHost,
    ];

    pub fn preset(self) -> &'static str {
        match self {
            Self::Apt | Self::AptByHash => "apt",
            Self::Conda => "conda",
            Self::Crates => "crates",
            Self::Docker => "docker",
            Self::GitHub => "github",
            Self::Go => "go",
            Self::HuggingFace | Self::HuggingFaceGit => "huggingface",
            Self::Maven | Self::MavenSha1File => "maven",
            Self::Npm => "npm",
            Self::PyPi | Self::PyPiOneHost => "pypi",
        }
    }

    /// The path at the node for one at the origin.
    pub fn at_node(self, path: &str) -> String {
        if self == Self::Docker { path.to_owned() } else { format!("/{}{path}", self.preset()) }
    }

    /// The origin's path of the document that names the releases.
    pub fn index(self) -> &'static str {
        match self {
            Self::Apt | Self::AptByHash => "/dists/stable/InRelease",
            Self::Conda => "/main/noarch/repodata.json",
            Self::Crates => "/de/mo/demo",
            Self::Docker => "/v2/org/demo/manifests/latest",
            Self::GitHub => "/org/demo/releases/latest/download/versions",
            Self::Go => "/demo/@v/list",
            Self::HuggingFace | Self::HuggingFaceGit => "/api/models/org/demo",
            Self::Maven | Self::MavenSha1File => "/org/demo/maven-metadata.xml",
            Self::Npm => "/demo",
            Self::PyPi | Self::PyPiOneHost => "/simple/demo/",
        }
    }

    /// The index with these entries, and all else that changes with each release.
    pub fn listing(self, entries: &[&str], [_, files]: [&str; 2]) -> Vec<(String, Item)> {
        let index = self.index().to_owned();
        let array = || format!("{{\"releases\":[{}]}}", entries.join(","));
        match self {
            Self::Crates => vec![
                (index, document(entries.join("\n"), "text/plain")),
                ("/config.json".into(), json(format!("{{\"dl\":\"{files}/dl\"}}"))),
            ],
            Self::Docker => {
                let digest = format!("sha256:{}", sha256(array().as_bytes()));
                let fields = vec![
                    "content-type: application/vnd.oci.image.manifest.v1+json".to_owned(),
                    format!("docker-content-digest: {digest}"),
                ];
                let manifest = Item::Document(array().into(), fields);
                vec![(index.replace("latest", &digest), manifest.clone()), (index, manifest)]
            }
            Self::GitHub => {
                let path = format!("/org/demo/releases/download/v{}/versions", entries.len());
                let list = document(entries.join("\n"), "text/plain");
                vec![(index, Item::Moved(path.clone())), (path, list)]
            }
            Self::PyPi | Self::PyPiOneHost => {
                vec![(index, document(entries.join("\n"), "text/html"))]
            }
            Self::Conda | Self::HuggingFace | Self::HuggingFaceGit | Self::Npm => {
                vec![(index, json(array()))]
            }
            _ => vec![(index, document(entries.join("\n"), "text/plain"))],
        }
    }

    /// The release with this number and file, at the URLs of the origin and of the second server.
    pub fn release(self, number: usize, body: &[u8], urls: [&str; 2]) -> Release {
        let version = format!("1.0.{number}");
        let digest = sha256(body);
        let file = Item::File(number, Vec::new());
        let signed = Item::Signed(number, Vec::new());
        let sha1 = || HEXLOWER.encode(&sha1::Sha1::digest(body));
        let jar = format!("/org/demo/{version}/demo-{version}.jar");
        let (path, item) = match self {
            Self::Apt => (format!("/pool/demo_{version}_all.deb"), file),
            Self::AptByHash => (format!("/dists/stable/by-hash/SHA256/{digest}"), file),
            Self::Conda => (format!("/main/noarch/demo-{version}-0.conda"), file),
            Self::Docker => (format!("/v2/org/demo/blobs/sha256:{digest}"), signed),
            Self::GitHub => (format!("/org/demo/releases/download/v{version}/demo.tar"), signed),
            Self::Go => (format!("/demo/@v/v{version}.zip"), signed),
            Self::Maven => (jar, Item::File(number, vec![format!("x-checksum-sha1: {}", sha1())])),
            Self::MavenSha1File => (jar, file),
            Self::HuggingFace | Self::HuggingFaceGit => return self.revision(number, body),
            Self::Crates | Self::Npm | Self::PyPi | Self::PyPiOneHost => {
                return self.linked(number, body, urls);
            }
        };
        let entry = format!("\"{}\"", path.rsplit('/').next().unwrap());
        let mut items = vec![(path.clone(), item)];
        if self == Self::MavenSha1File {
            items.push((format!("{path}.sha1"), document(sha1(), "text/plain")));
        }
        Release { path: self.at_node(&path), mention: entry.clone(), entry, items }
    }

    /// A commit of a model, to which the branch `main` moves.
    fn revision(self, number: usize, body: &[u8]) -> Release {
        let commit = format!("{number:040}");
        let mut fields = vec![format!("x-repo-commit: {commit}")];
        let item = if self == Self::HuggingFaceGit {
            let blob = [format!("blob {}\0", body.len()).as_bytes(), body].concat();
            fields.push(format!("etag: \"{}\"", HEXLOWER.encode(&sha1::Sha1::digest(blob))));
            Item::File(number, fields)
        } else {
            fields.push(format!("x-linked-etag: \"{}\"", sha256(body)));
            fields.push(format!("x-linked-size: {}", body.len()));
            fields.push("x-xet-hash: 1".to_owned());
            Item::Signed(number, fields)
        };
        let [path, branch] =
            [&commit, "main"].map(|name| format!("/org/demo/resolve/{name}/weights"));
        Release {
            path: self.at_node(&path),
            mention: format!("{{\"sha\":\"{commit}\",\"unusedHash\":\"1\"}}"),
            entry: format!("{{\"sha\":\"{commit}\",\"xetHash\":\"1\"}}"),
            items: vec![(path, item.clone()), (branch, item)],
        }
    }

    /// A release whose index has its link and its digest.
    fn linked(self, number: usize, body: &[u8], [origin, files]: [&str; 2]) -> Release {
        let version = format!("1.0.{number}");
        let digest = sha256(body);
        let file = Item::File(number, Vec::new());
        let wheel = format!("demo-{version}-py3-none-any.whl");
        let anchor = |link: &str| format!("<a href=\"{link}#sha256={digest}\">{wheel}</a>");
        match self {
            Self::Crates => {
                let entry = format!("{{\"vers\":\"{version}\",\"cksum\":\"{digest}\"}}");
                let items = vec![(format!("{files}/dl/demo/{version}/download"), file)];
                let path = format!("/crates/-/crates/demo/{version}/download");
                Release { path, mention: entry.clone(), entry, items }
            }
            Self::Npm => {
                let file_path = format!("/demo/-/demo-{version}.tgz");
                let integrity = STANDARD.encode(sha2::Sha512::digest(body));
                let dist = |root: &str| {
                    format!(
                        r#"{{"dist":{{"tarball":"{root}{file_path}","integrity":"sha512-{integrity}"}}}}"#
                    )
                };
                let entry = dist(origin);
                let mention = dist("http://node.example/npm");
                let items = vec![
                    (format!("/demo/{version}"), json(entry.clone())),
                    (file_path.clone(), file),
                ];
                Release { path: self.at_node(&file_path), mention, entry, items }
            }
            Self::PyPi => {
                let hash = blake2b_simd::Params::new().hash_length(32).hash(body).to_hex();
                let url = format!(
                    "{files}/packages/{}/{}/{}/{wheel}",
                    &hash[..2],
                    &hash[2..4],
                    &hash[4..]
                );
                let path = url.replace("http://", "/pypi/-/");
                Release {
                    mention: anchor(&path),
                    entry: anchor(&url),
                    path,
                    items: vec![(url, file)],
                }
            }
            _ => {
                let file_path = format!("/files/{wheel}");
                let path = self.at_node(&file_path);
                let entry = anchor(&format!("{origin}{file_path}"));
                Release { mention: anchor(&path), entry, path, items: vec![(file_path, file)] }
            }
        }
    }
}

pub fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&sha2::Sha256::digest(bytes))
}

fn json(text: String) -> Item {
    document(text, "application/json")
}

fn document(text: String, media_type: &str) -> Item {
    Item::Document(text.into(), vec![format!("content-type: {media_type}")])
}
