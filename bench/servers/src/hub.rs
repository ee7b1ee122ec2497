//! A stand-in for the hub that lists one model, and for the storage to which it redirects.
use std::io;

use serde_json::{Value, json};
use straightway_testing::origin::{Asked, Origin, Reply};

use crate::model::{MODEL, Model, Shard};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

pub struct Hub {
    pub api: Origin,
    pub storage: Origin,
}

impl Hub {
    pub fn start(model: &Model) -> Self {
        let storage = Origin::start();
        for Shard { body, sha256, .. } in model.shards.clone() {
            storage.decides(&format!("/{sha256}"), move |asked| {
                Reply::ranged(asked.field("range"), body.len(), |range| body.slice(range))
                    .with(format!("etag: \"{sha256}\""))
                    .with("accept-ranges: bytes")
            });
        }
        let shards = model.shards.clone();
        let storage_url = storage.url();
        let api = Origin::unrecorded(move |asked| {
            answer(asked, &shards, &storage_url).unwrap_or_else(|| Reply::status(404))
        });
        Self { api, storage }
    }

    /// Runs `hits`, and fails if the storage was asked for a body meanwhile.
    pub fn without_transfers<T>(&self, hits: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let transfers = || self.storage.count(|asked| asked.method == "GET");
        let before = transfers();
        let result = hits()?;
        if transfers() > before {
            return Err(io::Error::other(
                "the node has fetched a file that it should have stored; check whether the disk is busy",
            ));
        }
        Ok(result)
    }
}

fn answer(asked: &Asked, shards: &[Shard], storage_url: &str) -> Option<Reply> {
    let path = asked.target.split('?').next()?;
    if let Some(file) = path.strip_prefix(&format!("/{MODEL}/resolve/")) {
        let (_revision, name) = file.split_once('/')?;
        let Shard { body, sha256, .. } = shards.iter().find(|shard| shard.name == name)?;
        let redirect = Reply::status(302)
            .with(format!("location: {storage_url}/{sha256}"))
            .with("cache-control: no-store")
            .with(format!("x-repo-commit: {COMMIT}"))
            .with(format!("x-linked-etag: \"{sha256}\""))
            .with(format!("x-linked-size: {}", body.len()));
        return Some(redirect);
    }
    let document = match path.strip_prefix(&format!("/api/models/{MODEL}"))?.split('/').nth(1) {
        None | Some("revision") => {
            let files: Value =
                shards.iter().map(|shard| json!({"rfilename": shard.name})).collect();
            json!({"id": MODEL, "sha": COMMIT, "private": false, "siblings": files})
        }
        Some("tree") => shards.iter().map(tree_entry).collect(),
        Some(_) => return None,
    };
    Some(Reply::ok(document.to_string()).with("content-type: application/json"))
}

fn tree_entry(Shard { name, body, sha256 }: &Shard) -> Value {
    json!({
        "type": "file", "path": name, "size": body.len(), "oid": sha256[..40], "xetHash": sha256,
        "lfs": {"oid": sha256, "size": body.len(), "pointerSize": 134},
    })
}
