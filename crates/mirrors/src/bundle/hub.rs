//! The documents of a model hub for an imported commit: the list of its files, and the descriptions that say where its branches point.
use std::collections::BTreeMap;

use serde_json::{Value, json};
use sha1::{Digest as _, Sha1};

use super::artifact::{BundledArtifact, BundledFile, segment};
use crate::digest::Algorithm;
use crate::hub::{HubRepository, HubRequest};
use crate::preset::Place;
use crate::presets::named;

/// Entries on a page of the list, as at the hub.
const PAGE_ENTRIES: usize = 1000;
/// A bundle does not have the ids of folders, and clients do not use them.
const NO_OID: &str = "0000000000000000000000000000000000000000";

/// A document in JSON.
#[derive(Debug)]
pub struct HubDocument {
    /// Its paths below the mirror's, with their queries.
    pub paths: Vec<String>,
    /// Its text.
    pub body: String,
    /// The path of the next page.
    pub next: Option<String>,
}

/// The repository of a model.
pub fn repository(model: &BundledArtifact) -> Option<HubRepository> {
    let place = Place::of(&format!("{}/resolve/{}/file", model.repository, model.version), None);
    Some(HubRequest::of(named("huggingface")?, &place)?.repository)
}

/// The pages of the list, and then the description. Files above `xet_from` bytes are listed for Xet.
pub fn documents(model: &BundledArtifact, xet_from: Option<u64>) -> Vec<HubDocument> {
    let Some(repository) = repository(model) else { return Vec::new() };
    let mut entries = BTreeMap::new();
    for file in &model.files {
        for path in file.folders() {
            let folder = || json!({ "type": "directory", "oid": NO_OID, "size": 0, "path": path });
            entries.entry((false, path)).or_insert_with(|| folder().to_string());
        }
        entries.insert((true, &file.name), entry(file, xet_from).to_string());
    }
    let entries: Vec<_> = entries.into_values().collect();
    let first = repository.list_path(&model.version);
    let path =
        |page: usize| if page == 0 { first.clone() } else { format!("{first}&cursor={page}") };
    let pages = entries.chunks(PAGE_ENTRIES).enumerate().map(|(page, own)| HubDocument {
        paths: vec![path(page)],
        body: format!("[{}]", own.join(",")),
        next: ((page + 1) * PAGE_ENTRIES < entries.len()).then(|| path(page + 1)),
    });
    // A list is whole once its first page is stored.
    let mut documents: Vec<_> = pages.rev().collect();
    let api = repository.api_path();
    let siblings: Vec<_> =
        model.files.iter().map(|file| json!({ "rfilename": file.name })).collect();
    let id = api.splitn(3, '/').nth(2);
    let body = json!({ "id": id, "sha": model.version, "siblings": siblings }).to_string();
    let mut paths: Vec<_> =
        model.tags.iter().map(|tag| format!("{api}/revision/{}", segment(tag))).collect();
    paths.extend(model.tags.contains(HubRequest::MAIN).then(|| api.clone()));
    documents.extend((!paths.is_empty()).then_some(HubDocument { paths, body, next: None }));
    documents
}

fn entry(file: &BundledFile, xet_from: Option<u64>) -> Value {
    let (hex, size) = (file.digest.hex(), file.size);
    let mut entry = json!({ "type": "file", "oid": hex, "size": size, "path": file.name });
    if file.digest.algorithm() == Algorithm::Sha256 {
        // Git holds this text in place of the file.
        let pointer =
            format!("version https://git-lfs.github.com/spec/v1\noid sha256:{hex}\nsize {size}\n");
        let oid = Sha1::digest(format!("blob {}\0{pointer}", pointer.len()));
        entry["oid"] = data_encoding::HEXLOWER.encode(&oid).into();
        entry["lfs"] = json!({ "oid": hex, "size": size, "pointerSize": pointer.len() });
        if xet_from.is_some_and(|from| size > from) {
            entry["xetHash"] = hex.into();
        }
    }
    entry
}
