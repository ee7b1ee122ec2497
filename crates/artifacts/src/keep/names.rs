//! Finds the holds (the ledger entries that keep a version) that a name refers to. It does no I/O.
use std::collections::{BTreeMap, BTreeSet};

use straightway_ledger::{
    Addition, FileRole, Hold, HoldEnd, HoldOwner, HoldSelector, Item, ItemId, Ledger, NewHold,
    Precondition, Removal, Text,
};
use straightway_mirrors::{ArtifactName, Family, HubRequest, Preset, is_commit};

use super::views::versions_of;
use crate::ledger::tag_owner;
use crate::stored::{Artifact, ArtifactFile};

/// Minimum number of hex digits in an abbreviated commit, as in git.
const MIN_COMMIT_DIGITS: usize = 7;

/// Determines on whose behalf the version `name` is protected from eviction. The owner is the lock file `lock` if given, or else the branch
/// or tag that the user typed, or else the exact version.
pub(crate) fn owner_of(name: &str, typed_name: Option<&str>, lock: Option<&str>) -> HoldOwner {
    match (lock, typed_name) {
        (Some(lock), _) => HoldOwner::Lock(lock.into()),
        (None, Some(typed)) if !is_same_name(name, typed) => tag_owner(typed),
        _ => HoldOwner::Exact,
    }
}

/// Selects all holds that `lock` has on the versions of `kind`. A lock of plain files does not tell their names at the mirror, which may
/// begin with a channel or a folder, or have a version in place of a tag.
fn holds_of_lock(ledger: &Ledger, kind: &'static dyn Preset, lock: &str) -> Vec<HoldSelector> {
    let owner = HoldOwner::Lock(lock.into());
    let all = ArtifactName::all(kind);
    let held =
        versions_of(ledger, &all).filter(|(_, item)| item.holds().any(|it| it.owner == owner));
    held.map(|(id, _)| HoldSelector::One(id.clone(), owner.clone())).collect()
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
    if let Some((parsed_name, lock)) = parsed_name.as_ref().zip(lock)
        && parsed_name.kind.family().plain_files().is_some()
    {
        return holds_of_lock(ledger, parsed_name.kind, lock);
    }
    let matches_typed_name =
        |hold: &Hold| hold.typed_names.iter().any(|typed_name| is_same_name(typed_name, name));
    let matches_name = |(id, hold): &(&ItemId, &Hold)| {
        // An import holds a version for all its tags, but records only one name.
        let is_imported_tag = matches!(hold.owner, HoldOwner::Bundle(_))
            && parsed_name
                .as_ref()
                .and_then(tag_in)
                .is_some_and(|tag| ledger.tags_at(id).any(|other| **other == *tag));
        is_same_name(&hold.name, name) || matches_typed_name(hold) || is_imported_tag
    };
    let candidates = parsed_name
        .iter()
        .flat_map(|parsed_name| versions_of(ledger, parsed_name))
        .chain(ledger.paths());
    let mut matching_holds: Vec<_> = candidates
        .flat_map(|(id, item)| item.holds().map(move |hold| (id, hold)))
        .filter(matches_name)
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

/// Returns the holds that the other tags of a version need before `--keep 0` of the tag `name` ends a hold that they all share. Each
/// comes with the condition that the shared hold still exists.
pub(super) fn holds_for_other_tags(
    ledger: &Ledger,
    name: &str,
    now_ms: u64,
) -> Vec<(Addition, Precondition)> {
    let Ok(parsed_name) = name.parse::<ArtifactName>() else { return Vec::new() };
    let Some(released_tag) = tag_in(&parsed_name) else { return Vec::new() };
    let mut shared_holds = BTreeMap::<_, Vec<_>>::new();
    for selector in holds_released_by(ledger, name, None) {
        if let HoldSelector::One(id, owner @ (HoldOwner::Bundle(_) | HoldOwner::Exact)) = &selector
            && !ledger.item(id).is_some_and(|item| item.is_published_by(owner))
        {
            let holds = ledger.item(id).into_iter().flat_map(Item::holds);
            shared_holds
                .entry(id.clone())
                .or_default()
                .extend(holds.filter(|hold| selector.selects(hold)));
        }
    }
    let is_default = |tag: &str| [HubRequest::MAIN, HubRequest::HEAD].contains(&tag);
    let is_released =
        |tag: &str| tag == released_tag || is_default(tag) && is_default(released_tag);
    let mut additions = Vec::new();
    for (id, holds) in shared_holds {
        let Some(longest) = holds.into_iter().max_by_key(|hold| hold.end) else { continue };
        for tag in ledger.tags_at(&id).filter(|tag| !is_released(tag)) {
            let hold = hold_for_tag(&parsed_name, tag, longest, now_ms);
            let mut old_holds = ledger.item(&id).into_iter().flat_map(Item::holds);
            if !old_holds.any(|old| old.owner == hold.owner && old.end >= longest.end) {
                let addition = Addition { hold: Some(hold), ..Addition::to(id.clone()) };
                additions.push((addition, Precondition::Hold(id.clone(), longest.owner.clone())));
            }
        }
    }
    additions
}

/// Builds a hold that belongs to `tag` of the repository `name`, and ends together with `source`.
pub(crate) fn hold_for_tag(name: &ArtifactName, tag: &str, source: &Hold, now_ms: u64) -> NewHold {
    let typed_name = ArtifactName { version: Some(tag.to_owned()), ..name.clone() }.to_string();
    NewHold {
        owner: tag_owner(&typed_name),
        name: source.name.clone(),
        typed_names: [typed_name.into()].into(),
        length_ms: match source.end {
            HoldEnd::At { time_ms, .. } => Some(time_ms.saturating_sub(now_ms)),
            HoldEnd::Never => None,
        },
    }
}

/// The branch or tag that the name of a model or image would mean.
pub(super) fn tag_in(name: &ArtifactName) -> Option<&str> {
    name.version
        .as_deref()
        .or(name.kind.default_version())
        .filter(|_| name.kind.family().has_movable_tags())
}

/// Works out what the ledger must delete when the user removes `name`, and adds it to `removal`. This covers versions, paths and their
/// protection from eviction. Returns the versions that `name` may mean if it is a tag that does not tell which one to remove.
pub(crate) fn add_removed(
    removal: &mut Removal,
    ledger: &Ledger,
    name: &ArtifactName,
    to_remove: &[Artifact],
    references: &BTreeSet<String>,
) -> Vec<String> {
    removal.items.extend(path_keeps_of(ledger, to_remove));
    let mut tagged_items = Vec::new();
    let candidates: Vec<_> = versions_of(ledger, name).chain(ledger.paths()).collect();
    for (id, item) in candidates {
        if name.is_beginning && id.repository().is_some_and(|name| ledger.is_own_name(name)) {
            continue;
        }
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
            let mut typed_names = item.holds().flat_map(|hold| &hold.typed_names);
            if item.holds().any(|hold| is_same_name(&hold.name, &name_text)) {
                removal.items.push(id.clone());
            } else if typed_names.any(|typed_name| is_same_name(typed_name, &name_text))
                // A hold retains its typed names after their tags are removed.
                && (!item.is_recorded() || has_had_tag(ledger, id, name))
            {
                tagged_items.push(id);
            }
        } else if let Some(artifact) =
            to_remove.iter().find(|artifact| matches_artifact(&kept_name, artifact))
        {
            let stays = artifact.revision.iter().any(|version| !references.contains(version));
            if stays && name.version != kept_name.version {
                removal.holds.extend(holds_of_tag(ledger, id, item, &artifact.name));
            } else if item.is_own() && name.version == kept_name.version {
                // It may have been published since the plan was made, and must not stay without its hold.
                removal.items.push(id.clone());
            } else {
                removal.holds.push(HoldSelector::Item(id.clone()));
            }
        }
    }
    if tagged_items.len() == 1 && !is_kept_under_other_tag(ledger, tagged_items[0], name) {
        removal.items.extend(tagged_items.pop().cloned());
    }
    tagged_items.into_iter().map(ToString::to_string).collect()
}

/// Finds the keeps that are named by a path, and have no other content than a file of the packages among `artifacts`.
fn path_keeps_of(ledger: &Ledger, artifacts: &[Artifact]) -> Vec<ItemId> {
    let packages = artifacts.iter().filter(|artifact| artifact.name.kind.family().is_package());
    let stems: BTreeSet<_> =
        packages.flat_map(|package| &package.files).filter_map(ArtifactFile::stem).collect();
    let keeps = ledger.paths().filter(|(_, item)| {
        let Some(package) = item.files().find(|file| stems.contains(&*file.key)) else {
            return false;
        };
        let mut content =
            item.files().filter(|file| file.role != FileRole::Document && file.bytes > 0);
        // The key of a wheel's metadata begins with that of the wheel.
        item.holds().all(|hold| hold.name.starts_with('/'))
            && content.all(|file| file.key.starts_with(&*package.key))
    });
    keeps.map(|(id, _)| id.clone()).collect()
}

/// Selects the holds that end with the branch or tag `tag` of a version that stays.
fn holds_of_tag(
    ledger: &Ledger,
    id: &ItemId,
    item: &Item,
    tag: &ArtifactName,
) -> Vec<HoldSelector> {
    let is_tag = |name: &Text| is_same_name(name, &tag.to_string());
    let ends = |hold: &&Hold| match &hold.owner {
        HoldOwner::Name(name) => is_tag(name),
        HoldOwner::Exact => false,
        // An owner such as a bundle holds the version for all its tags.
        _ => hold.typed_names.iter().any(is_tag) && !has_other_tag(ledger, id, tag),
    };
    let holds = item.holds().filter(ends);
    holds.map(|hold| HoldSelector::One(id.clone(), hold.owner.clone())).collect()
}

fn is_kept_under_other_tag(ledger: &Ledger, id: &ItemId, tag: &ArtifactName) -> bool {
    if tag.kind.family().has_movable_tags() {
        return has_other_tag(ledger, id, tag);
    }
    // A package's record has all tags of the registry, so only its holds tell which ones were asked for.
    let mut holds = ledger.item(id).into_iter().flat_map(Item::holds);
    let tag = tag.to_string();
    holds.any(|hold| matches!(&hold.owner, HoldOwner::Name(name) if !is_same_name(name, &tag)))
}

fn has_other_tag(ledger: &Ledger, id: &ItemId, tag: &ArtifactName) -> bool {
    ledger.tags_at(id).any(|other| tag.version.as_deref() != Some(other))
}

fn has_had_tag(ledger: &Ledger, id: &ItemId, tag: &ArtifactName) -> bool {
    let (ItemId::Version(repository, version), Some(tag)) = (id, &tag.version) else {
        return false;
    };
    ledger.tag(repository, tag).any(|entry| entry.version == *version)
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
    let may_be_abbreviated = kept_name.kind.family() == Family::Hub
        && is_commit(kept_version)
        && requested_version.len() >= MIN_COMMIT_DIGITS;
    is_same_repository(&kept_name, &requested_name)
        && (kept_version == requested_version
            || may_be_abbreviated && kept_version.starts_with(requested_version))
}
