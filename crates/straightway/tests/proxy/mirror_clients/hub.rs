//! A stand-in for the hub that serves a folder as the model and the dataset `acme/demo`.
use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::Digest as _;

use super::server::{Server, sha256};
use crate::origins::{Asked, Reply};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
/// Looks like a SHA-256 and is none. A client that learns it asks for a token of Xet, which this hub does not have.
const XET_HASH: &str = "ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff";
/// Longer files lie on the storage.
const MAX_GIT_BYTES: usize = 100_000;

struct Hub {
    files: BTreeMap<String, Vec<u8>>,
    storage: String,
}

/// A hub with these files, which `storage` serves under their names.
pub(super) fn hub(files: BTreeMap<String, Vec<u8>>, storage: &Server) -> Server {
    let hub = Hub { files, storage: storage.url() };
    Server::scripted(move |asked| {
        let missing = || Reply::status(404).with("x-error-code: EntryNotFound");
        hub.reply(asked).unwrap_or_else(missing).with(format!("x-repo-commit: {COMMIT}"))
    })
}

impl Hub {
    fn reply(&self, asked: &Asked) -> Option<Reply> {
        let path = asked.target.split('?').next()?.replace(COMMIT, "main");
        let (start, rest) = path.split_once("/acme/demo")?;
        if start.starts_with("/api/resolve-cache/") {
            let bytes = self.files.get(rest.strip_prefix("/main/")?)?;
            return Some(Reply::ok(bytes.clone()).with(format!("etag: \"{}\"", git_id(bytes))));
        }
        if let Some(name) = rest.strip_prefix("/resolve/main/") {
            return self.redirect(name);
        }
        let entries = self.files.iter().map(|(name, bytes)| entry(name, bytes));
        let document: Value = match rest {
            "" | "/revision/main" => {
                let names: Vec<_> =
                    self.files.keys().map(|name| json!({ "rfilename": name })).collect();
                json!({ "id": "acme/demo", "sha": COMMIT, "siblings": names })
            }
            "/refs" => {
                let main =
                    json!({ "name": "main", "ref": "refs/heads/main", "targetCommit": COMMIT });
                json!({ "branches": [main], "tags": [], "converts": [] })
            }
            "/tree/main" => entries.collect(),
            "/paths-info/main" => {
                let body = String::from_utf8_lossy(&asked.body);
                entries.filter(|entry| body.contains(entry["path"].as_str().unwrap())).collect()
            }
            _ => return None,
        };
        Some(Reply::ok(document.to_string()).with("content-type: application/json"))
    }

    fn redirect(&self, name: &str) -> Option<Reply> {
        let bytes = self.files.get(name)?;
        let storage = &self.storage;
        Some(if bytes.len() <= MAX_GIT_BYTES {
            Reply::status(307)
                .with(format!("location: /api/resolve-cache/models/acme/demo/{COMMIT}/{name}"))
                .with(format!("x-linked-etag: \"{}\"", git_id(bytes)))
        } else {
            Reply::status(302)
                .with(format!("location: {storage}/{name}?Signature=a%2Fb"))
                .with("cache-control: no-store")
                .with(format!("x-linked-etag: \"{}\"", sha256(bytes)))
                .with(format!("x-linked-size: {}", bytes.len()))
                .with(format!("x-xet-hash: {XET_HASH}"))
                .with(format!("link: <{storage}/xet-read-token>; rel=\"xet-auth\""))
        })
    }
}

fn entry(name: &str, bytes: &[u8]) -> Value {
    let mut entry =
        json!({ "type": "file", "path": name, "size": bytes.len(), "oid": git_id(bytes) });
    if bytes.len() > MAX_GIT_BYTES {
        entry["xetHash"] = XET_HASH.into();
        entry["lfs"] = json!({ "oid": sha256(bytes), "size": bytes.len(), "pointerSize": 132 });
    }
    entry
}

/// As `git hash-object` prints it.
fn git_id(bytes: &[u8]) -> String {
    let blob = [format!("blob {}\0", bytes.len()).as_bytes(), bytes].concat();
    HEXLOWER.encode(&sha1::Sha1::digest(blob))
}
