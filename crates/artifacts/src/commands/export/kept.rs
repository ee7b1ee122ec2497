//! Looks up in the ledger which versions, files and tags of an export are kept, and for which lock files.
use std::collections::{BTreeMap, BTreeSet};

use straightway_ledger::{HoldOwner, Item, ItemId, Ledger, MirrorId, RepositoryId};
use straightway_mirrors::record::RecordKind;
use straightway_mirrors::{ArtifactName, Family};

use super::salvage;
use crate::error::KeepError;
use crate::keep::versions_of;
use crate::ledger::{DAMAGED_LEDGER, SiteLedger};
use crate::search::Finder;
use crate::stored::{Artifact, MissingMember, MissingReason};

/// Maximum number of cache scans for one artifact name. A scan is repeated if a concurrent command has changed which of the artifact's
/// files are kept.
const MAX_SCANS: usize = 4;

/// The kept versions that match an artifact name.
#[derive(Default)]
pub(super) struct KeptSelection {
    pub(super) artifacts: Vec<Artifact>,
    /// The names of the kept versions that have no stored files at any mirror.
    pub(super) absent_names: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Finds all kept (eviction-protected) versions that match the user's `input`. `prefix` is the same input parsed as a name prefix. If the
/// kept versions change while the cache is being scanned, the scan is repeated. Otherwise a newly kept version would be exported without
/// its files.
pub(super) async fn select(
    ledger: &SiteLedger,
    finder: &Finder,
    input: &str,
    prefix: &ArtifactName,
    is_partial: bool,
) -> Result<(KeptSelection, Vec<MissingMember>), KeepError> {
    for _ in 0..MAX_SCANS {
        let counts_before = kept_file_counts(&ledger.read(), prefix);
        let (name, mut stored_artifacts, missing_members) = scan(finder, input, prefix).await?;
        let ledger = ledger.read();
        if kept_file_counts(&ledger, prefix) == counts_before {
            let warnings = if is_partial {
                salvage::describe(&ledger, &mut stored_artifacts)
            } else {
                Vec::new()
            };
            let mut selection = select_from_stored(&ledger, &name, &stored_artifacts);
            selection.warnings.extend(warnings);
            return Ok((selection, missing_members));
        }
    }
    Err(KeepError::Conflict(format!(
        "other commands are changing the keeps of {prefix}; export again when they have ended"
    )))
}

/// Counts the files of each kept (eviction-protected) version that matches `name`. Callers compare the counts before and after a scan to
/// detect concurrent changes. Extending a version's protection does not affect the counts.
fn kept_file_counts(ledger: &Ledger, name: &ArtifactName) -> Vec<(ItemId, usize)> {
    let held_items = versions_of(ledger, name).filter(|(_, item)| item.is_held());
    held_items.map(|(id, item)| (id.clone(), item.files().count())).collect()
}

/// Searches the caches for the repositories that the user's `input` names. Tries the exact name first. If nothing matches, tries `prefix`,
/// the same input parsed as a prefix. Returns `(name used, all stored versions, members that did not respond)`.
async fn scan(
    finder: &Finder,
    input: &str,
    prefix: &ArtifactName,
) -> Result<(ArtifactName, Vec<Artifact>, Vec<MissingMember>), KeepError> {
    let exact_name = input.parse::<ArtifactName>().ok().filter(|_| !input.ends_with(['/', '-']));
    let mut name = exact_name.unwrap_or_else(|| prefix.clone());
    // Search all versions of the repository, because the cached tag may point to a version other than the kept one.
    let repository = ArtifactName { version: None, ..name.clone() };
    let (mut stored_artifacts, mut missing_members) = finder.find(&repository).await?;
    if stored_artifacts.is_empty() && prefix.is_beginning && !name.is_beginning {
        name.clone_from(prefix);
        (stored_artifacts, missing_members) = finder.find(&name).await?;
    }
    Ok((name, stored_artifacts, missing_members))
}

/// Selects the versions that match `name` and are kept (protected from eviction). Each result lists only its kept files. `stored_artifacts`
/// must contain all versions of the matching repositories.
pub(super) fn select_from_stored(
    ledger: &Ledger,
    name: &ArtifactName,
    stored_artifacts: &[Artifact],
) -> KeptSelection {
    let mut selection = KeptSelection::default();
    // `stored_artifacts` lists an image once per tag. Merge those entries, so that the image is exported once with all its tags.
    let mut kept_artifacts = BTreeMap::<ItemId, Artifact>::new();
    for artifact in stored_artifacts {
        let id = item_of(artifact);
        let is_held = ledger.item(&id).is_some_and(Item::is_held);
        if is_held || artifact.files.iter().any(|file| file.is_kept) {
            kept_artifacts
                .entry(id)
                .and_modify(|first| first.pointers.extend_from_slice(&artifact.pointers))
                .or_insert_with(|| artifact.clone());
        } else if artifact.is_own() && artifact.is_default() {
            selection.warnings.push(format!(
                "the own version {id} is left out, because it is not kept; import it with --keep"
            ));
        }
    }
    let parts: BTreeSet<_> = kept_artifacts.values().flat_map(parts_of).collect();
    for (id, item) in versions_of(ledger, name) {
        let ItemId::Version(repository, version) = id else { continue };
        let is_named = name.version.as_deref() == Some(version);
        if !item.is_held() || kept_artifacts.contains_key(id) || parts.contains(id) && !is_named {
            continue;
        }
        if let Some(platform) = platform_of_index(stored_artifacts, repository, version, item) {
            kept_artifacts.insert(id.clone(), platform);
        } else if name
            .version
            .as_deref()
            .is_none_or(|requested_version| *requested_version == **version)
        {
            selection.absent_names.push(id.to_string());
        }
    }
    for (id, mut artifact) in kept_artifacts {
        narrow_files(&mut artifact, ledger.item(&id));
        narrow_tags(&mut artifact, ledger);
        if artifact.has_version(name.version.as_deref()) {
            selection.artifacts.push(artifact);
        }
    }
    selection
}

/// Returns a warning that names the kept content which bundles do not support, or `None` if there is no such content.
pub(super) fn unexportable_warning(ledger: &Ledger) -> Option<String> {
    let is_exportable = |name: &str| {
        name.parse::<ArtifactName>().is_ok_and(|name| name.kind.record_kind().is_some())
    };
    let held_paths = ledger.paths().filter(|(_, item)| item.is_held());
    let mut names = held_paths
        .map(|(id, _)| id.to_string())
        .filter(|name| !is_exportable(name) && name != DAMAGED_LEDGER);
    let first_name = names.next()?;
    let suffix = match names.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "left out the keep {first_name}{suffix}, because only {} can be exported, and only if they are kept by their name",
        RecordKind::list_prefixes()
    ))
}

/// Records in each artifact which lock files protect it from eviction. A lock file is identified by its digest.
pub(super) fn add_locks(ledger: &Ledger, artifacts: &mut [Artifact]) {
    for artifact in artifacts {
        for hold in ledger.item(&item_of(artifact)).into_iter().flat_map(Item::holds) {
            if let HoldOwner::Lock(lock) = &hold.owner {
                artifact.locks.insert(lock.to_string());
            }
        }
    }
}

/// Builds an artifact for one platform of a multi-platform image. `digest` identifies the platform's manifest. A single platform can be
/// kept (protected from eviction), but `stored_artifacts` lists only the whole image. Returns `None` if no image in `stored_artifacts`
/// includes the manifest.
fn platform_of_index(
    stored_artifacts: &[Artifact],
    repository: &RepositoryId,
    digest: &str,
    item: &Item,
) -> Option<Artifact> {
    let index = stored_artifacts.iter().find(|artifact| {
        artifact.documents.iter().any(|document| document.path.ends_with(digest))
            && repository_of(artifact) == *repository
    })?;
    let references = references_of(item);
    let mut platform = index.clone();
    platform.revision = Some(digest.to_owned());
    platform.pointers.clear();
    platform.attestations.clear();
    for file in &mut platform.files {
        file.is_kept = references.contains(file.name.as_str());
    }
    Some(platform)
}

/// Restricts `artifact` to the files, platforms and signatures that are kept (protected from eviction). Content that is cached only because
/// a client pulled it is excluded.
fn narrow_files(artifact: &mut Artifact, item: Option<&Item>) {
    if artifact.name.kind.family() == Family::Hub {
        for file in artifact.files.iter_mut().filter(|file| !file.is_kept) {
            // Do not mark a `NeverFetched` file as deliberately omitted. It may be a selected file that is not kept because of a purge or a
            // partial import, and the model must not look complete without it.
            if file.missing != Some(MissingReason::NeverFetched) {
                file.missing = Some(MissingReason::NotChosen);
            }
        }
        return;
    }
    if let Some(references) = item.map(references_of) {
        artifact.attachments.retain(|attachment| {
            let mut names = attachment.tag.iter().chain([&attachment.digest]);
            names.any(|name| references.contains(name.as_str()) || artifact.parts.contains(name))
        });
    }
    let attachment_files: BTreeSet<_> =
        artifact.attachments.iter().flat_map(|attachment| &attachment.files).collect();
    let files = std::mem::take(&mut artifact.files).into_iter();
    let (kept_files, other_files): (Vec<_>, Vec<_>) =
        files.partition(|file| file.is_kept || attachment_files.contains(&file.name));
    artifact.files = kept_files;
    // Retain missing layers, so that the image does not look complete. Skip this for a multi-platform image, where they may belong to
    // another platform that a client has only begun to pull.
    if !artifact.name.kind.family().is_package() && artifact.platforms.len() <= 1 {
        artifact.files.extend(other_files.into_iter().filter(|file| file.missing.is_some()));
    }
}

/// Replaces the artifact's branches and tags with those recorded in the ledger. Each exported tag then points to its newest kept
/// (eviction-protected) version, even if the origin has since moved the tag.
fn narrow_tags(artifact: &mut Artifact, ledger: &Ledger) {
    if !artifact.name.kind.family().has_movable_tags() {
        return;
    }
    let repository = repository_of(artifact);
    let target = |tag: &str| {
        let entries = ledger.tag(&repository, tag).filter(|entry| entry.signature.is_none());
        let mut versions = entries.map(|entry| repository.version(entry.version.clone()));
        versions.find(|id| ledger.item(id).is_some_and(Item::is_held))
    };
    artifact.fallback_for.clear();
    // Use the cached tags only if the version has no record yet, because the ledger does not know its tags until then.
    let id = item_of(artifact);
    let is_recorded = ledger.item(&id).is_some_and(Item::is_recorded);
    artifact.pointers.retain(|tag| !is_recorded && target(tag).is_none());
    let tags = ledger.tags_ever_at(&id).filter(|tag| target(tag).as_ref() == Some(&id));
    artifact.pointers.extend(tags.map(ToString::to_string));
}

/// Returns the tags and digests in an image's ledger entry. Each is the last segment of a file's URL path, such as `latest` in
/// `…/manifests/latest`.
fn references_of(item: &Item) -> BTreeSet<&str> {
    item.files().filter_map(|file| file.host_and_path().1.rsplit('/').next()).collect()
}

fn repository_of(artifact: &Artifact) -> RepositoryId {
    let root = artifact.route.root().unwrap_or_default();
    let mirror = MirrorId::new(artifact.name.kind.about().name, &root);
    RepositoryId::new(mirror, &artifact.name.repository)
}

fn parts_of(artifact: &Artifact) -> impl Iterator<Item = ItemId> {
    let repository = repository_of(artifact);
    artifact.parts.iter().map(move |digest| repository.version(digest.as_str()))
}

fn item_of(artifact: &Artifact) -> ItemId {
    repository_of(artifact).version(artifact.revision.as_deref().unwrap_or_default())
}
