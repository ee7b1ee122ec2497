//! Finds the holds (the ledger entries that keep a version) that a name refers to. It does no I/O.
use straightway_ledger::{Hold, HoldSelector, Item, ItemId, Ledger, Owner, Removal};
use straightway_mirrors::ArtifactName;

use super::views::versions_of;
use crate::inventory::Artifact;
use crate::ledger::tag_owner;

/// Minimum number of hex digits in an abbreviated commit, as in git.
const MIN_COMMIT_DIGITS: usize = 7;
const COMMIT_DIGITS: usize = 40;

/// Determines on whose behalf the version `name` is protected from eviction. The owner is the lock file `lock` if given, or else the branch
/// or tag that the user typed, or else the exact version.
pub(crate) fn owner_of(name: &str, typed_name: Option<&str>, lock: Option<&str>) -> Owner {
    match (lock, typed_name) {
        (Some(lock), _) => Owner::Lock(lock.into()),
        (None, Some(typed)) if !is_same_name(name, typed) => tag_owner(typed),
        _ => Owner::Exact,
    }
}

/// Selects the holds (the ledger entries that keep a version) that `--keep 0` releases for `name`.
///
/// Each hold has an owner, such as a tag or a lock file. With `lock`, selects the holds that this lock file owns. Without `lock`, an exact
/// version selects all its holds, and a branch or tag selects the holds that it owns. Matching holds with an unknown owner are always
/// included. If a branch or tag selects nothing, falls back to the holds that imports or lock files created under that name.
pub(super) fn holds_released_by(
    ledger: &Ledger,
    name: &str,
    lock: Option<&str>,
) -> Vec<HoldSelector> {
    let parsed = name.parse::<ArtifactName>().ok();
    let is_typed = |hold: &Hold| hold.typed_names.iter().any(|typed| is_same_name(typed, name));
    let is_named = |hold: &&Hold| is_same_name(&hold.name, name) || is_typed(hold);
    let near = parsed.iter().flat_map(|parsed| versions_of(ledger, parsed)).chain(ledger.paths());
    let mut named: Vec<_> = near
        .flat_map(|(id, item)| item.holds().filter(is_named).map(move |hold| (id, hold)))
        .collect();
    if named.is_empty() && lock.is_none() {
        // Fall back to searching the whole ledger, because an API client may have kept a version under a `typed_name` that is unrelated to
        // its repository.
        let has_name = |hold: &&Hold| hold.typed_names.contains(name);
        named.extend(
            ledger
                .items()
                .flat_map(|(id, item)| item.holds().filter(has_name).map(move |hold| (id, hold))),
        );
    }
    let is_exact = |hold: &Hold| lock.is_none() && is_same_name(&hold.name, name);
    let owner = lock.map_or_else(|| tag_owner(name), |lock| Owner::Lock(lock.into()));
    let is_selected =
        |hold: &Hold| is_exact(hold) || hold.owner == owner || hold.owner == Owner::Unknown;
    if lock.is_some() || named.iter().any(|(_, hold)| is_selected(hold)) {
        named.retain(|(_, hold)| is_selected(hold));
    }
    let selector = |(id, hold): (&ItemId, &Hold)| {
        if is_exact(hold) {
            HoldSelector::Item(id.clone())
        } else {
            HoldSelector::One(id.clone(), hold.owner.clone())
        }
    };
    named.into_iter().map(selector).collect()
}

/// Works out what the ledger must delete when the user removes `name`, and adds it to `removal`. This covers versions, paths and their
/// protection from eviction. `going` lists the stored artifacts that match `name`.
pub(crate) fn add_removed(
    removal: &mut Removal,
    ledger: &Ledger,
    name: &ArtifactName,
    going: &[Artifact],
) {
    let near: Vec<_> = versions_of(ledger, name).chain(ledger.paths()).collect();
    for (id, item) in near {
        // Match the name against the ledger too. If no route serves a version's mirror any more, the version does not appear in `going`.
        if let ItemId::Version(_, version) = id
            && name.version.as_ref().is_none_or(|named| going.is_empty() && **named == **version)
        {
            removal.items.push(id.clone());
            continue;
        }
        let Some(kept) = item.holds().find_map(|hold| hold.name.parse::<ArtifactName>().ok())
        else {
            continue;
        };
        if name.version.is_none() {
            removal.items.extend(is_same_repository(name, &kept).then(|| id.clone()));
        } else if going.is_empty() {
            let text = name.to_string();
            let is_named = |hold: &Hold| {
                [&hold.name]
                    .into_iter()
                    .chain(&hold.typed_names)
                    .any(|other| is_same_name(other, &text))
            };
            removal.items.extend(item.holds().any(is_named).then(|| id.clone()));
        } else if let Some(artifact) =
            going.iter().find(|artifact| matches_artifact(&kept, artifact))
        {
            removal.holds.extend(holds_of_artifact(
                id,
                item,
                artifact,
                name.version == kept.version,
            ));
        }
    }
}

/// Selects the holds (the ledger entries that keep a version) to release when `artifact` is removed. Removing one tag of an image leaves
/// the holds of its other tags. If the user named the exact version (`is_exact`), all holds are released.
fn holds_of_artifact(
    id: &ItemId,
    item: &Item,
    artifact: &Artifact,
    is_exact: bool,
) -> Vec<HoldSelector> {
    if is_exact || artifact.name.version.is_none() {
        return vec![HoldSelector::Item(id.clone())];
    }
    let tag = artifact.name.to_string();
    let has_no_other_tag =
        |hold: &&Hold| hold.typed_names.iter().all(|typed| is_same_name(typed, &tag));
    let ending: Vec<_> = item.holds().filter(has_no_other_tag).collect();
    // A hold that was created by digest applies to all tags, so release it only if no other tag still keeps the image.
    let has_other_hold = ending.len() < item.holds().count();
    let ending = ending.into_iter().filter(|hold| !has_other_hold || !hold.typed_names.is_empty());
    ending.map(|hold| HoldSelector::One(id.clone(), hold.owner.clone())).collect()
}

pub(super) fn matches_artifact(name: &ArtifactName, artifact: &Artifact) -> bool {
    is_same_repository(name, &artifact.name)
        && artifact.has_version(name.version.as_deref().or(name.kind.default_version()))
}

pub(super) fn is_same_repository(one: &ArtifactName, other: &ArtifactName) -> bool {
    one.kind == other.kind && (one.selects(&other.repository) || other.selects(&one.repository))
}

/// Whether two names mean the same version. A name without a version stands for the default branch or tag, as it does for `warm`.
fn is_same_name(kept: &str, asked: &str) -> bool {
    let (Ok(kept), Ok(asked)) = (kept.parse::<ArtifactName>(), asked.parse::<ArtifactName>())
    else {
        return kept == asked;
    };
    let default = kept.kind.default_version().unwrap_or("latest");
    let [kept_version, asked_version] =
        [&kept, &asked].map(|name| name.version.as_deref().unwrap_or(default));
    let may_be_short = kept.kind.is_hub()
        && kept_version.len() == COMMIT_DIGITS
        && asked_version.len() >= MIN_COMMIT_DIGITS;
    is_same_repository(&kept, &asked)
        && (kept_version == asked_version
            || may_be_short && kept_version.starts_with(asked_version))
}
