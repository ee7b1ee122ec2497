//! Finds the holds (the ledger entries that keep a version) that a name refers to. It does no I/O.
use straightway_ledger::{Hold, HoldOwner, HoldSelector, Item, ItemId, Ledger, Removal};
use straightway_mirrors::ArtifactName;

use super::views::versions_of;
use crate::inventory::Artifact;
use crate::ledger::tag_owner;

/// Minimum number of hex digits in an abbreviated commit, as in git.
const MIN_COMMIT_DIGITS: usize = 7;
const COMMIT_DIGITS: usize = 40;

/// Determines on whose behalf the version `name` is protected from eviction. The owner is the lock file `lock` if given, or else the branch
/// or tag that the user typed, or else the exact version.
pub(crate) fn owner_of(name: &str, typed_name: Option<&str>, lock: Option<&str>) -> HoldOwner {
    match (lock, typed_name) {
        (Some(lock), _) => HoldOwner::Lock(lock.into()),
        (None, Some(typed)) if !is_same_name(name, typed) => tag_owner(typed),
        _ => HoldOwner::Exact,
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
    let parsed_name = name.parse::<ArtifactName>().ok();
    let matches_typed_name =
        |hold: &Hold| hold.typed_names.iter().any(|typed_name| is_same_name(typed_name, name));
    let matches_name = |hold: &&Hold| is_same_name(&hold.name, name) || matches_typed_name(hold);
    let candidates = parsed_name
        .iter()
        .flat_map(|parsed_name| versions_of(ledger, parsed_name))
        .chain(ledger.paths());
    let mut matching_holds: Vec<_> = candidates
        .flat_map(|(id, item)| item.holds().filter(matches_name).map(move |hold| (id, hold)))
        .collect();
    if matching_holds.is_empty() && lock.is_none() {
        // Fall back to searching the whole ledger, because an API client may have kept a version under a `typed_name` that is unrelated to
        // its repository.
        let has_name = |hold: &&Hold| hold.typed_names.contains(name);
        matching_holds.extend(
            ledger
                .items()
                .flat_map(|(id, item)| item.holds().filter(has_name).map(move |hold| (id, hold))),
        );
    }
    let is_exact = |hold: &Hold| lock.is_none() && is_same_name(&hold.name, name);
    let owner = lock.map_or_else(|| tag_owner(name), |lock| HoldOwner::Lock(lock.into()));
    let is_selected =
        |hold: &Hold| is_exact(hold) || hold.owner == owner || hold.owner == HoldOwner::Unknown;
    if lock.is_some() || matching_holds.iter().any(|(_, hold)| is_selected(hold)) {
        matching_holds.retain(|(_, hold)| is_selected(hold));
    }
    let selector = |(id, hold): (&ItemId, &Hold)| {
        if is_exact(hold) {
            HoldSelector::Item(id.clone())
        } else {
            HoldSelector::One(id.clone(), hold.owner.clone())
        }
    };
    matching_holds.into_iter().map(selector).collect()
}

/// Works out what the ledger must delete when the user removes `name`, and adds it to `removal`. This covers versions, paths and their
/// protection from eviction. `to_remove` lists the stored artifacts that match `name`.
pub(crate) fn add_removed(
    removal: &mut Removal,
    ledger: &Ledger,
    name: &ArtifactName,
    to_remove: &[Artifact],
) {
    let candidates: Vec<_> = versions_of(ledger, name).chain(ledger.paths()).collect();
    for (id, item) in candidates {
        // Match the name against the ledger too. If no route serves a version's mirror any more, the version does not appear in
        // `to_remove`.
        if let ItemId::Version(_, version) = id
            && name.version.as_ref().is_none_or(|requested_version| {
                to_remove.is_empty() && **requested_version == **version
            })
        {
            removal.items.push(id.clone());
            continue;
        }
        let Some(kept_name) = item.holds().find_map(|hold| hold.name.parse::<ArtifactName>().ok())
        else {
            continue;
        };
        if name.version.is_none() {
            removal.items.extend(is_same_repository(name, &kept_name).then(|| id.clone()));
        } else if to_remove.is_empty() {
            let name_text = name.to_string();
            let matches_name = |hold: &Hold| {
                [&hold.name]
                    .into_iter()
                    .chain(&hold.typed_names)
                    .any(|other| is_same_name(other, &name_text))
            };
            removal.items.extend(item.holds().any(matches_name).then(|| id.clone()));
        } else if let Some(artifact) =
            to_remove.iter().find(|artifact| matches_artifact(&kept_name, artifact))
        {
            removal.holds.extend(holds_of_artifact(
                id,
                item,
                artifact,
                name.version == kept_name.version,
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
        |hold: &&Hold| hold.typed_names.iter().all(|typed_name| is_same_name(typed_name, &tag));
    let released_holds: Vec<_> = item.holds().filter(has_no_other_tag).collect();
    // A hold that was created by digest applies to all tags, so release it only if no other tag still keeps the image.
    let has_other_hold = released_holds.len() < item.holds().count();
    let released_holds =
        released_holds.into_iter().filter(|hold| !has_other_hold || !hold.typed_names.is_empty());
    released_holds.map(|hold| HoldSelector::One(id.clone(), hold.owner.clone())).collect()
}

pub(super) fn matches_artifact(name: &ArtifactName, artifact: &Artifact) -> bool {
    is_same_repository(name, &artifact.name)
        && artifact.has_version(name.version.as_deref().or(name.kind.default_version()))
}

pub(super) fn is_same_repository(one: &ArtifactName, other: &ArtifactName) -> bool {
    one.kind == other.kind && (one.selects(&other.repository) || other.selects(&one.repository))
}

/// Whether two names mean the same version. A name without a version stands for the default branch or tag, as it does for `warm`.
fn is_same_name(kept_name: &str, requested_name: &str) -> bool {
    let (Ok(kept_name), Ok(requested_name)) =
        (kept_name.parse::<ArtifactName>(), requested_name.parse::<ArtifactName>())
    else {
        return kept_name == requested_name;
    };
    let default_version = kept_name.kind.default_version().unwrap_or("latest");
    let [kept_version, requested_version] = [&kept_name, &requested_name]
        .map(|name| name.version.as_deref().unwrap_or(default_version));
    let may_be_abbreviated = kept_name.kind.is_hub()
        && kept_version.len() == COMMIT_DIGITS
        && requested_version.len() >= MIN_COMMIT_DIGITS;
    is_same_repository(&kept_name, &requested_name)
        && (kept_version == requested_version
            || may_be_abbreviated && kept_version.starts_with(requested_version))
}
