//! How the hub identifies a model's files, in its lists and in the headers of downloads.
use serde_json::{Value, json};

use super::catalog::{File, Repository, Version, sha256};

/// The entry of `file` in the list of its commit. `digest` is what the list shows of a SHA-256.
pub(super) fn entry(version: Version, file: &File, digest: &str) -> Value {
    let size = file.bytes.len();
    let mut entry =
        json!({ "type": "file", "oid": object_id(version, file), "size": size, "path": file.name });
    match (version.repository, file.name) {
        (Repository::Sibling, "config.json") => {}
        (Repository::Xet, "weights") => entry["xetHash"] = xet_hash(file).into(),
        _ => entry["lfs"] = json!({ "oid": digest, "size": size }),
    }
    entry
}

/// The header lines that identify `file`.
pub(super) fn headers(version: Version, file: &File) -> Vec<String> {
    let etag = |tag: &str| format!("etag: \"{tag}\"");
    let size = format!("x-linked-size: {}", file.bytes.len());
    let hash = xet_hash(file);
    let stated_hash = format!("x-xet-hash: {hash}");
    match (version.repository, file.name, version.number) {
        (Repository::Sibling, "config.json", _) => vec![etag(&object_id(version, file))],
        (Repository::Sibling, ..) => vec![etag(&file.digest), size],
        (Repository::Xet, "weights", 0) => vec![etag(&hash), size, stated_hash],
        (Repository::Xet, "weights", 1) => vec![etag(&object_id(version, file)), size, stated_hash],
        // Only the list tells that this is no SHA-256.
        (Repository::Xet, "weights", _) => vec![etag(&hash), size],
        _ => vec![etag(&file.digest)],
    }
}

/// For a file outside Git, this stands for the ID of its pointer.
fn object_id(version: Version, file: &File) -> String {
    match (version.repository, file.name) {
        (Repository::Sibling, "config.json") => {
            sha256(&[format!("blob {}\0", file.bytes.len()).as_bytes(), &file.bytes].concat())
        }
        _ => file.digest.chars().rev().take(version.revision().len()).collect(),
    }
}

fn xet_hash(file: &File) -> String {
    sha256(file.digest.as_bytes())
}
