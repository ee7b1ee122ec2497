//! The packages of the offline cluster: one of each kind that travels by a lock file, and which versions the cluster must have.
use std::sync::atomic::AtomicU32;

use data_encoding::BASE64;
use serde_json::json;
use sha2::{Digest, Sha256};
use straightway_testing::DescribedBody;

use crate::digest::sha256;

/// Each mirror is at `/KIND/`, at a node and at its origin.
const KINDS: [&str; 6] = ["crates", "conda", "apt", "go", "maven", "github"];
/// Stands for the URL of the connected node in a lock file.
pub(super) const NODE_URL: &str = "NODE_URL";
/// The address of the asset in GitHub's newest release.
pub(super) const LATEST_ASSET: &str = "/github/soak/demo/releases/latest/download/demo";
const FILE_BYTES: u16 = 40_000;

/// The versions of all packages, which are delivered and removed together. They are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct PackageVersions {
    /// The only version that the origin has.
    pub(super) published: AtomicU32,
    /// The last version whose import has succeeded.
    pub(super) imported: AtomicU32,
    /// The last version whose removal has begun.
    pub(super) removed: AtomicU32,
}

/// One version of a package.
#[derive(Debug)]
pub(super) struct Package {
    /// The name in commands, with the version.
    pub(super) artifact: String,
    pub(super) path: String,
    pub(super) body: Vec<u8>,
    /// The path of the list of versions, and a text that it has only if it lists this one.
    pub(super) listing: Option<(&'static str, String)>,
    pub(super) lock_file: String,
    /// The paths and texts of the other files that the origin needs.
    pub(super) documents: Vec<(String, String)>,
}

/// The mirrors of all kinds, as tables of the settings file.
pub(super) fn routes(origin: &str) -> String {
    KINDS
        .map(|kind| format!("[[route]]\nmirror = {kind:?}\norigin = \"{origin}/{kind}\"\n"))
        .concat()
}

pub(super) fn all(number: u32) -> [Package; 6] {
    [cargo, conda, apt, go, maven, github].map(|package| package(&format!("1.{number}.0")))
}

pub(super) fn release(number: u32) -> Package {
    github(&format!("1.{number}.0"))
}

impl Package {
    fn new(artifact: String, path: String) -> Self {
        let body = DescribedBody::new(&path, 1).part(0, FILE_BYTES.into());
        Self { artifact, path, body, listing: None, lock_file: String::new(), documents: vec![] }
    }
}

fn cargo(version: &str) -> Package {
    let path = format!("/crates/-/crates/demo/{version}/download");
    let package = Package::new(format!("crates:demo@{version}"), path);
    let index = "/crates/de/mo/demo";
    let digest = sha256(&package.body);
    let row =
        json!({ "name": "demo", "vers": version, "deps": [], "features": {}, "cksum": digest });
    let lock_file = format!(
        "version = 4\n[[package]]\nname = \"demo\"\nversion = {version:?}\n\
         source = \"sparse+{NODE_URL}/crates/\"\nchecksum = {digest:?}\n"
    );
    let documents = vec![(index.into(), row.to_string())];
    Package { listing: Some((index, digest)), lock_file, documents, ..package }
}

fn conda(version: &str) -> Package {
    let file = format!("demo-{version}-0.conda");
    let path = format!("/conda/soak/noarch/{file}");
    let package = Package::new(format!("conda:soak/demo@{version}"), path);
    let index = "/conda/soak/noarch/repodata.json";
    let digest = sha256(&package.body);
    let row = json!({ "name": "demo", "version": version, "sha256": digest });
    let lock_file = format!("@EXPLICIT\n{NODE_URL}{}#{digest}\n", package.path);
    let documents = vec![(index.into(), json!({ "packages.conda": { file: row } }).to_string())];
    Package { listing: Some((index, digest)), lock_file, documents, ..package }
}

fn apt(version: &str) -> Package {
    let file = format!("demo_{version}_amd64.deb");
    let package = Package::new(format!("apt:demo@{version}"), format!("/apt/pool/{file}"));
    let header_path = "/apt/dists/stable/Release";
    let index = "/apt/dists/stable/main/binary-amd64/Packages";
    let digest = sha256(&package.body);
    let row = format!(
        "Package: demo\nVersion: {version}\nArchitecture: amd64\nFilename: pool/{file}\n\
         Size: {FILE_BYTES}\nSHA256: {digest}\n"
    );
    let header = format!(
        "Suite: stable\nComponents: main\nArchitectures: amd64\nSHA256:\n {} {} main/binary-amd64/Packages\n",
        sha256(row.as_bytes()),
        row.len()
    );
    let lock_file = format!(
        "'{NODE_URL}{header_path}' Release 0\n'{NODE_URL}{index}' Packages 0\n\
         '{NODE_URL}{}' {file} {FILE_BYTES} SHA256:{digest}\n",
        package.path
    );
    let documents = vec![(header_path.into(), header), (index.into(), row)];
    Package { listing: Some((index, digest)), lock_file, documents, ..package }
}

fn go(version: &str) -> Package {
    let stem = format!("/go/soak.example/demo/@v/v{version}");
    let package = Package::new(format!("go:soak.example/demo@v{version}"), format!("{stem}.zip"));
    // `warm` unpacks the archive for its hash. This one has no files, and the bytes are its comment.
    let body = [&b"PK\x05\x06"[..], &[0; 16], &FILE_BYTES.to_le_bytes(), &package.body].concat();
    let hash = BASE64.encode(&Sha256::digest(b""));
    Package {
        body,
        listing: Some(("/go/soak.example/demo/@v/list", format!("v{version}\n"))),
        lock_file: format!("soak.example/demo v{version} h1:{hash}\n"),
        documents: vec![
            (format!("{stem}.mod"), "module soak.example/demo\n".into()),
            (format!("{stem}.info"), json!({ "Version": format!("v{version}") }).to_string()),
        ],
        ..package
    }
}

fn maven(version: &str) -> Package {
    let file = format!("soak/demo/{version}/demo-{version}.jar");
    let package = Package::new(format!("maven:soak:demo@{version}"), format!("/maven/{file}"));
    let listing = ("/maven/soak/demo/maven-metadata.xml", format!("<version>{version}<"));
    let lock_file = format!("{}  ./{file}\n", sha256(&package.body));
    Package { listing: Some(listing), lock_file, ..package }
}

fn github(version: &str) -> Package {
    let path = format!("/github/soak/demo/releases/download/v{version}/demo");
    let package = Package::new(format!("github:soak/demo@v{version}"), path);
    Package { lock_file: format!("{LATEST_ASSET}\n"), ..package }
}
