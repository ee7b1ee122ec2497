//! A sparse registry of cargo, with one crate.
use std::collections::BTreeSet;

use serde_json::{Value, json};
use straightway_testing::origin::{Asked, Reply};
use straightway_testing::random_bytes;

use super::catalog::{File, VERSIONS, sha256};
use super::service::download;

/// The path of the registry at the service.
pub(crate) const CARGO_PATH: &str = "/cargo/";
/// The crate's name in commands.
pub(crate) const NAME: &str = "crates:inflector";
pub(crate) const INDEX_PATH: &str = "in/fl/inflector";

/// A version of the crate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Crate(pub(crate) u8);

impl Crate {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..VERSIONS).map(Self)
    }

    fn version(self) -> String {
        format!("1.{}.0+c.1", self.0)
    }

    pub(crate) fn name(self) -> String {
        format!("{NAME}@{}", self.version())
    }

    /// Its path is that at a node.
    pub(crate) fn file(self) -> File {
        let bytes = random_bytes(2000 + u64::from(self.0), 40_000);
        let path = format!("/crates/-/crates/Inflector/{}/download", self.version());
        File { name: "crate", path, digest: sha256(&bytes), bytes: bytes.into() }
    }

    pub(crate) fn row(self) -> Value {
        let features = json!({ "default": ["heavy"], "heavy": [] });
        let cksum = self.file().digest;
        json!({ "name": "Inflector", "vers": self.version(), "deps": [], "cksum": cksum, "features": features, "yanked": false })
    }

    /// Its section of `Cargo.lock`.
    pub(crate) fn locked(self) -> String {
        format!(
            "[[package]]\nname = 'Inflector'\nversion = '{}'\nsource = 'registry+https://git.test/crates.io-index'\nchecksum = '{}'\n",
            self.version(),
            self.file().digest
        )
    }
}

/// `path` is in lower case, and lies below [`CARGO_PATH`].
pub(super) fn answer(asked: &Asked, path: &str, withdrawn: &BTreeSet<Crate>) -> Option<Reply> {
    let mut published = Crate::all().filter(|version| !withdrawn.contains(version));
    match path {
        "config.json" => {
            let files = format!("http://{}{CARGO_PATH}files", asked.field("host")?);
            Some(Reply::ok(json!({ "dl": files }).to_string()))
        }
        INDEX_PATH => {
            let rows: Vec<_> = published.map(|version| version.row().to_string()).collect();
            let page = rows.join("\n");
            let etag = format!("etag: \"{}\"", sha256(page.as_bytes()));
            Some(Reply::ok(page).with(etag))
        }
        _ => {
            let version = published.find(|version| {
                path == format!("files/inflector/{}/download", version.version())
            })?;
            Some(download(asked, &version.file()))
        }
    }
}
