//! Migrates an earlier release's keeps and shelves (per-repository lists of artifact records) into a ledger. It does no I/O, and needs no
//! routes.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use straightway_cache::Keep;
use straightway_ledger::{
    Action, Addition, Change, ChangeStamp, Command, File, FileParts, FileRole, HoldOwner, ItemId,
    Ledger, MirrorAddress, MirrorId, NewHold, NewTag, Record, RepositoryId, RouteEndpoints, Text,
    VersionVector,
};
use straightway_mirrors::record::RecordedFile;
use straightway_mirrors::{Algorithm, ArtifactName};
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::Completeness;

use super::record::{LegacyKeepRecord, LegacyKeptPath, ShelfRecord};
use crate::ledger::files::{role_of, tag_owner};
use crate::ledger::ids::new_id;

/// The placeholder for [`File::generation`] (a number used to detect purges) when a migrated file has none. It also signals that the file's
/// purge tags are unknown.
pub(in crate::ledger) const UNTAGGED_GENERATION: u32 = 0;

/// Adds an earlier release's artifact records and keeps (entries that protect files from eviction) to `ledger`. If a keep has no artifact
/// record, it is stored as a plain list of paths until the node finds out which mirror those paths belong to.
pub(in crate::ledger) fn migrate<'a>(
    ledger: &mut Ledger,
    records: impl Iterator<Item = &'a LegacyKeepRecord>,
) {
    let (shelves, keeps): (Vec<_>, Vec<_>) =
        records.filter(|record| !record.is_lease()).partition(|record| record.is_shelf());
    if shelves.is_empty() && keeps.is_empty() {
        return;
    }
    let now_ms = now_ms();
    let mut by_name = HashMap::<_, Vec<_>>::new();
    for record in shelves.iter().flat_map(|shelf| &shelf.artifacts) {
        by_name.entry(normalize_name(&record.artifact.name())).or_default().push(record);
    }
    let mut additions = Vec::new();
    for keep in keeps {
        let shelf_records = by_name.get(&normalize_name(&keep.name)).map_or(&[][..], Vec::as_slice);
        // If several mirrors have this version, prefer the mirror whose key prefix matches the kept paths. Fall back to the first, because
        // a package's files may be hosted on another server.
        let is_at_mirror =
            |record: &&&ShelfRecord| keep.paths.keys().any(|stem| stem.starts_with(&record.root));
        let record = shelf_records.iter().find(is_at_mirror).or(shelf_records.first());
        additions.extend(additions_from_keep(
            keep,
            &record
                .map_or_else(|| ItemId::Paths(keep.name.as_str().into()), |record| item_of(record)),
            now_ms,
        ));
    }
    let kept_items: BTreeSet<_> = additions.iter().map(|addition| addition.item.clone()).collect();
    let mut tags_by_time = BTreeMap::<u64, Vec<Addition>>::new();
    for shelf in shelves {
        for record in &shelf.artifacts {
            let item = item_of(record);
            let files = if kept_items.contains(&item) {
                Vec::new()
            } else {
                record.artifact.chosen_files().map(|file| unkept_file(record, file)).collect()
            };
            additions.push(Addition {
                files,
                records: vec![Record::new(&record.artifact, record.reason)],
                ..Addition::to(item.clone())
            });
            for (tag, since_ms) in tags_of(shelf, record) {
                tags_by_time
                    .entry(since_ms)
                    .or_default()
                    .push(Addition { tags: vec![tag], ..Addition::to(item.clone()) });
            }
        }
    }
    drop(ledger.apply(Change { stamp: ChangeStamp::default(), action: Action::Branch(new_id()) }));
    for (time_ms, additions) in [(now_ms, additions)].into_iter().chain(tags_by_time) {
        let addresses: BTreeSet<_> = additions.iter().filter_map(infer_address).collect();
        let command = Command::Add {
            additions,
            as_of: VersionVector::default(),
            addresses: addresses.into_iter().collect(),
            preconditions: Vec::new(),
        };
        // Ignore the result. The change can only fail by exceeding the ledger's key limit, which is four times the limit of earlier
        // releases.
        drop(ledger.apply(Change {
            stamp: ChangeStamp { time_ms, ..ChangeStamp::default() },
            action: Action::Commit(None, command),
        }));
    }
}

/// Infers the route path and origin that a mirror had before the upgrade, by comparing a kept file's URL with its cache key. The current
/// routes cannot be used, because they may have changed with the upgrade.
fn infer_address(addition: &Addition) -> Option<(MirrorId, MirrorAddress)> {
    let mirror = &addition.item.repository()?.mirror;
    let path = addition.files.iter().find_map(|file| {
        file.host_and_path().1.strip_suffix(file.key.strip_prefix(&*mirror.root)?)
    })?;
    let ends = RouteEndpoints { path: path.into(), origin: mirror.root.clone() };
    Some((mirror.clone(), MirrorAddress { ends, key_path: None, former_paths: Vec::new() }))
}

/// Converts a keep (an entry that protects files from eviction) from the legacy format into additions to the ledger. Returns one addition
/// for each name that users typed to request the keep. If the keep was imported or has no such name, returns a single addition.
fn additions_from_keep(keep: &LegacyKeepRecord, item: &ItemId, now_ms: u64) -> Vec<Addition> {
    let length_ms = (keep.until_ms != Keep::FOREVER).then(|| keep.until_ms.saturating_sub(now_ms));
    let typed_names = keep.typed_names.iter().map(|typed_name| Text::from(typed_name.as_str()));
    let owners: Vec<(_, BTreeSet<_>)> = if keep.is_imported || keep.typed_names.is_empty() {
        vec![(HoldOwner::Unknown, typed_names.collect())]
    } else {
        typed_names.map(|typed_name| (tag_owner(&typed_name), [typed_name].into())).collect()
    };
    let mut files: Vec<_> =
        keep.paths.iter().map(|(stem, path)| kept_file(keep, stem, path)).collect();
    let addition = |(owner, typed_names)| Addition {
        files: std::mem::take(&mut files),
        hold: Some(NewHold { owner, name: keep.name.as_str().into(), typed_names, length_ms }),
        ..Addition::to(item.clone())
    };
    owners.into_iter().map(addition).collect()
}

fn kept_file(keep: &LegacyKeepRecord, stem: &str, path: &LegacyKeptPath) -> File {
    File {
        key: stem.into(),
        blob: path.blob.as_deref().map(Text::from),
        bytes: path.bytes,
        url: format!("{}{}", keep.host, path.path).into(),
        role: role_of(&keep.name, stem, &path.path, path.is_document),
        stored: FileParts {
            name: path.stored > Completeness::Nothing,
            body: path.stored == Completeness::Body,
            blob: path.has_blob,
        },
        is_indivisible: path.is_indivisible,
        purge_tags: path.tags.iter().map(|tag| tag.as_str().into()).collect(),
        generation: Some(
            path.generation.unwrap_or(UNTAGGED_GENERATION + u32::from(path.has_met_tag_purge)),
        ),
    }
}

/// Builds the ledger entry for a file that is recorded but not kept. Legacy records lack cache keys, so the key is guessed from the
/// mirror's URL. If the file is hosted on another server, the guessed key matches no cached response.
fn unkept_file(record: &ShelfRecord, file: &RecordedFile) -> File {
    let path = record.artifact.path_of(file);
    let path = record.artifact.kind.preset().identity(&path).unwrap_or(path);
    let is_blob = record.artifact.kind.family().shares_blobs()
        && file.digest.algorithm() == Algorithm::Sha256;
    File {
        key: format!("{}{path}", record.root).into(),
        blob: is_blob.then(|| format!("{}#{}", record.root, file.digest).into()),
        bytes: file.size,
        role: FileRole::Shared,
        ..File::default()
    }
}

/// Converts the tags of a legacy artifact record into ledger tags. Yields `(tag, time in milliseconds at which the tag was recorded)`.
fn tags_of<'a>(
    shelf: &'a LegacyKeepRecord,
    record: &'a ShelfRecord,
) -> impl Iterator<Item = (NewTag, u64)> + 'a {
    record.tags.iter().map(|(name, target)| {
        let pointers = shelf
            .pointers
            .iter()
            .filter(|(_, pointer)| pointer.root == record.root && pointer.tag == *name);
        let signature =
            (target.version != record.artifact.version).then(|| target.version.as_str().into());
        (
            NewTag {
                name: name.as_str().into(),
                signature,
                keys: pointers.map(|(stem, _)| stem.as_str().into()).collect(),
            },
            target.since_ms,
        )
    })
}

fn item_of(record: &ShelfRecord) -> ItemId {
    let mirror = MirrorId::new(record.artifact.kind.name(), &record.root);
    RepositoryId::new(mirror, &record.artifact.repository).version(record.artifact.version.as_str())
}

/// Normalizes a version's name, so that all its spellings compare equal.
fn normalize_name(name: &str) -> String {
    let Ok(name) = name.parse::<ArtifactName>() else { return name.to_owned() };
    let repository =
        name.kind.short_name(&name.repository).unwrap_or(&name.repository).to_ascii_lowercase();
    ArtifactName { repository, ..name }.to_string()
}
