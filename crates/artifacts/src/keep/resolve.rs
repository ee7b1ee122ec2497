//! Turns the paths of a request into a record, with what is stored under them and what the node stores beside them.
use std::collections::BTreeMap;

use straightway_cache::Keep;
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::{KeepablePath, StoredPart};
use straightway_proxy::{Routes, redacted};

use super::members::KeepMembers;
use super::messages::{KeepError, WantedFile, WantedKeep};
use super::placement::MAX_WHOLE_BYTES;
use super::record::{KeepRecord, KeptPath};

/// Longest name in bytes. In a cluster, it is part of a key.
const MAX_NAME_BYTES: usize = 2000;
/// Longest path in bytes.
const MAX_PATH_BYTES: usize = 8192;
/// Most steps from a path to its companions. Each page of a list is one.
const MAX_STEPS: usize = 1024;

/// The record that a keep asks for.
pub(super) async fn record(
    members: &KeepMembers,
    routes: &Routes,
    host: &str,
    mut wanted: WantedKeep,
) -> Result<KeepRecord, KeepError> {
    // Names are listed and logged, and that of a path may hold a signature.
    for name in [&mut wanted.name].into_iter().chain(&mut wanted.typed_name) {
        *name = redacted(name).into_owned();
    }
    let until_ms = end_of(&wanted)?;
    let WantedKeep { name, typed_name, files: mut next, is_imported, .. } = wanted;
    let (mut paths, generation) = (BTreeMap::new(), getrandom::u32().ok());
    for step in 0..MAX_STEPS {
        let found: BTreeMap<_, _> = (next.drain(..))
            .filter_map(|file| Some((KeepablePath::new(routes, host, &file.path)?, file)))
            .map(|(place, file)| (place.stem(), (place, file)))
            .filter(|(stem, _)| !paths.contains_key(stem))
            .collect();
        if found.is_empty() {
            break;
        }
        let stems: Vec<_> = found.keys().cloned().collect();
        let contents = members.contents(&stems).await;
        for ((stem, (place, file)), content) in found.into_iter().zip(contents) {
            let companions = place.companions(&content).into_iter();
            let digest = file.digest.filter(|own| own.starts_with("sha256:")).or(content.digest);
            // Of the companions, only the pages of a list lead on.
            let is_followed = step == 0 || content.link.is_some();
            next.extend(
                companions
                    .filter(|_| is_followed)
                    .map(|path| WantedFile { path, ..WantedFile::default() }),
            );
            let own = KeptPath {
                path: file.path,
                blob: place.blob(digest.as_deref()),
                bytes: file.bytes.unwrap_or_default().max(content.bytes),
                is_document: place.is_document(),
                stored: content.part,
                is_indivisible: content.is_indivisible && content.bytes > MAX_WHOLE_BYTES,
                generation,
                tags: content.tags,
                ..KeptPath::default()
            };
            paths.insert(stem, own);
        }
    }
    if paths.is_empty() {
        return Err(KeepError::Invalid(format!(
            "{name} cannot be kept, because no route stores responses for it; only responses of origins can be kept"
        )));
    }
    let blobs: Vec<_> = paths.values().filter_map(|own| own.blob.clone()).collect();
    let contents = members.contents(&blobs).await;
    let with_blobs = paths.values_mut().filter(|own| own.blob.is_some());
    for (own, content) in with_blobs.zip(contents) {
        own.is_indivisible |= content.is_indivisible && content.bytes > MAX_WHOLE_BYTES;
        own.has_blob = content.part == StoredPart::Body;
        own.bytes = own.bytes.max(content.bytes);
    }
    let typed_names = typed_name.filter(|typed| *typed != name).into_iter().collect();
    Ok(KeepRecord {
        name,
        typed_names,
        until_ms,
        host: host.to_owned(),
        is_imported,
        paths,
        ..KeepRecord::default()
    })
}

/// Checks the texts of a keep too.
fn end_of(wanted: &WantedKeep) -> Result<u64, KeepError> {
    let is_name = |name: &String| {
        (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
    };
    let invalid = |why: String| Err(KeepError::Invalid(why));
    if ![&wanted.name].into_iter().chain(&wanted.typed_name).all(is_name) {
        return invalid(format!(
            "the name of a keep must have 1 to {MAX_NAME_BYTES} bytes, and no control characters"
        ));
    }
    if wanted
        .files
        .iter()
        .any(|file| file.path.len() > MAX_PATH_BYTES || !file.path.starts_with('/'))
    {
        return invalid(format!(
            "each path of a keep must begin with a slash, and have at most {MAX_PATH_BYTES} bytes"
        ));
    }
    match (wanted.keep_ms, wanted.forever) {
        (None, true) => Ok(Keep::FOREVER),
        (Some(ms @ 1..), false) => Ok(now_ms().saturating_add(ms)),
        _ => invalid(
            "give a keep either keep_ms above 0 or forever: true; DELETE releases it".to_owned(),
        ),
    }
}
