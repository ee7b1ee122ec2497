//! Decides which versions and tags to skip when importing an update (an incremental bundle). It does no I/O.
//!
//! An update lists all versions that the other site has exported, including old ones that this site has since removed. A removed version
//! must not fail the import or be restored by it. However, the import must fail if a version is missing because an earlier bundle never
//! arrived.
use std::collections::{BTreeMap, BTreeSet};

use straightway_ledger::{Hold, HoldOwner, Item, Ledger, MirrorId, Precondition, RepositoryId};
use straightway_mirrors::bundle::ReusedBlob;
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{Family, Preset};
use straightway_proxy::transfer::TransferMirror;

use super::removals::{PastRemovals, tagged_name};
use super::reuse::{RecordWithMirror, ReuseSources, image_name};
use crate::ledger::tag_owner;

/// How the import of an update respects the removals of this site.
#[derive(Default)]
pub(crate) struct UpdatePlan {
    /// Versions and lock file holds repeated from earlier bundles. If one is removed meanwhile, the import must not restore it.
    pub(crate) preconditions: Vec<Precondition>,
    pub(super) skipped_versions: BTreeSet<String>,
    /// The tags that an earlier bundle had at the same version, which this site has.
    repeated_tags: BTreeSet<(RepositoryId, String)>,
}

impl UpdatePlan {
    /// Drops the repeated tags that this site has removed or set itself from `artifacts`, and returns their names.
    pub(super) fn skip_removed_tags(
        &self,
        ledger: &Ledger,
        artifacts: &mut Vec<RecordWithMirror>,
    ) -> BTreeSet<String> {
        let mut skipped_tags = BTreeSet::new();
        for (site, record) in &mut *artifacts {
            let repository = repository_of(site, record);
            for tag in record.tags.clone() {
                if self.repeated_tags.contains(&(repository.clone(), tag.clone()))
                    && is_overruled(ledger, &repository, &tag, &record.version)
                {
                    record.tags.remove(&tag);
                    skipped_tags.insert(tagged_name(record, &tag));
                }
            }
        }
        if !skipped_tags.is_empty() {
            drop_untagged_copies(artifacts);
        }
        skipped_tags
    }
}

/// What earlier bundles say about one version of an incremental bundle. `locks` has the digests of the lock files that listed the version.
#[derive(Default)]
struct EarlierListing<'a> {
    locks: BTreeSet<&'a String>,
    tags: BTreeSet<&'a String>,
    /// Whether the ledger shows that this site has imported a bundle that lists the version.
    was_imported: bool,
}

/// Stops an incremental bundle from restoring content that this site has deliberately removed. Drops the removed versions from `artifacts`.
/// Also drops references to lock files that no longer protect a version at this site.
///
/// `digest` identifies the bundle. `reused` lists the files that the bundle omits, and `sources` their stored copies. With `skips_missing`,
/// all earlier bundles count as imported, and every version that needs a missing file is dropped too.
pub(super) fn skip_removed(
    ledger: &Ledger,
    digest: &str,
    artifacts: &mut Vec<RecordWithMirror>,
    reused: &[ReusedBlob],
    sources: &ReuseSources,
    skips_missing: bool,
) -> UpdatePlan {
    let removals = PastRemovals::of(ledger);
    let listings = earlier_listings(ledger, digest, reused);
    let omitted_blobs: BTreeSet<_> = reused.iter().map(|reused| &reused.blob.hex).collect();
    let mut tagged_by_repository = BTreeMap::<_, BTreeSet<String>>::new();
    for (site, record) in artifacts.iter().filter(|(_, record)| is_tagged(record)) {
        tagged_by_repository
            .entry(repository_of(site, record))
            .or_default()
            .insert(record.version.clone());
    }
    let adds_nothing_new = adds_only_known_versions(ledger, artifacts, &listings);
    let mut skipped_versions = BTreeSet::new();
    let mut preconditions = Vec::new();
    let mut repeated_tags = BTreeSet::new();
    artifacts.retain_mut(|(site, record)| {
        let lacks_file = record
            .omissible_blobs()
            .any(|hex| omitted_blobs.contains(hex) && !sources.contains_key(hex));
        if lacks_file && skips_missing {
            skipped_versions.insert(record.name());
            return false;
        }
        let Some(earlier_listing) = listings.get(record.name().as_str()) else { return true };
        let was_imported = earlier_listing.was_imported || adds_nothing_new || skips_missing;
        let repository = repository_of(site, record);
        let mut tagged_versions = tagged_by_repository.get(&repository).into_iter().flatten();
        let has_successor = tagged_versions.any(|version| *version != record.version);
        let id = repository.version(record.version.as_str());
        let item = ledger.item(&id);
        let is_only_listed = record.omissible_blobs().all(|hex| omitted_blobs.contains(hex))
            && record.locks.iter().all(|lock| earlier_listing.locks.contains(lock));
        let is_missing = item.is_none() || lacks_file;
        let is_held = item.is_some_and(Item::is_held);
        // If a tag, lock file or bundle still keeps a missing version, the version was lost rather than deliberately removed.
        let was_released = was_imported && !is_held;
        let is_obsolete = if is_tagged(record) {
            // If the whole repository was removed, even the version with the default tag can be skipped. No version remains, so no tag can
            // be left pointing to an outdated one.
            let is_name_removed = earlier_listing.was_imported
                && lacks_file
                && ledger.versions(&repository).next().is_none();
            is_name_removed
                || has_successor && was_released && are_tags_removed(ledger, &repository, record)
        } else {
            has_successor || was_released
        };
        let removed_tags = removals.tags_of(&id);
        // A removal would have taken the tag along, so a tag that has stayed behind is the sign of a missed bundle.
        let is_tag_behind = is_tagged(record)
            && !record
                .tags
                .iter()
                .all(|tag| is_overruled(ledger, &repository, tag, &record.version));
        let may_be_removed = removed_tags.is_some() || removals.has_gaps && !is_tag_behind;
        // A missing file may belong to a version that the other site has asked for by name, so the history alone does not excuse it.
        let was_here = earlier_listing.was_imported || may_be_removed && !lacks_file;
        // The updates of older releases do not state the earlier tags, but the history has the removed ones.
        let is_repeated = |tag: &String| {
            earlier_listing.tags.contains(tag)
                || removed_tags.is_some_and(|tags| tags.contains(tag.as_str()))
        };
        let stays_removed = was_here && item.is_none() && record.tags.iter().all(is_repeated);
        if is_only_listed && (stays_removed || is_missing && is_obsolete) {
            skipped_versions.insert(record.name());
            return false;
        }
        if item.is_some() && is_tagged(record) {
            let tags = record.tags.iter().filter(|tag| is_repeated(tag));
            repeated_tags.extend(tags.map(|tag| (repository.clone(), tag.clone())));
        }
        if was_imported && is_held {
            record
                .locks
                .retain(|lock| !earlier_listing.locks.contains(lock) || is_held_by(item, lock));
            for lock in record.locks.iter().filter(|lock| earlier_listing.locks.contains(*lock)) {
                let owner = HoldOwner::Lock(lock.as_str().into());
                preconditions.push(Precondition::Hold(id.clone(), owner));
            }
        }
        if is_only_listed && item.is_some() {
            preconditions.push(Precondition::Item(id));
        }
        true
    });
    // An image has a record for each tag, of which a new one may have stayed.
    for (_, record) in &*artifacts {
        skipped_versions.remove(&record.name());
    }
    UpdatePlan { preconditions, skipped_versions, repeated_tags }
}

/// Whether `tag` is gone, or leads to another version than `version`, which the operator has chosen with the command `tag`.
fn is_overruled(ledger: &Ledger, repository: &RepositoryId, tag: &str, version: &str) -> bool {
    let Some(entry) = ledger.tag(repository, tag).next() else { return true };
    let item = ledger.item(&repository.version(entry.version.clone()));
    // That command marks the version, and gives the tag a hold of its own, whose name a keep of the exact version inherits.
    let owner = tag_owner(&format!("{repository}@{tag}"));
    let is_of_tag = |hold: &Hold| {
        hold.owner == owner
            || hold.owner == HoldOwner::Exact
                && hold.typed_names.iter().any(|name| tag_owner(name) == owner)
    };
    *entry.version != *version
        && item.into_iter().flat_map(Item::holds).any(is_of_tag)
        && item.into_iter().flat_map(Item::records).any(|record| record.is_retagged)
}

/// Drops each record of an image that has no tag, if another record has the same image with one.
fn drop_untagged_copies(artifacts: &mut Vec<RecordWithMirror>) {
    let records = artifacts.iter().map(|(_, record)| record);
    let images = records.filter(|record| record.kind.family() == Family::Image);
    let tagged: BTreeSet<_> =
        images.filter(|image| is_tagged(image)).map(ArtifactRecord::name).collect();
    artifacts.retain(|(_, record)| is_tagged(record) || !tagged.contains(&record.name()));
}

/// Whether an incremental bundle adds at least one version to its predecessors, and the ledger already has every added version. That
/// indicates a repeated import or a rollback.
///
/// This check is needed because the ledger does not always show which bundles were imported. That information is missing after a restore,
/// after an import by an earlier release, and after an import without `--keep`.
fn adds_only_known_versions(
    ledger: &Ledger,
    artifacts: &[RecordWithMirror],
    listings: &BTreeMap<&str, EarlierListing<'_>>,
) -> bool {
    let mut added_versions = artifacts
        .iter()
        .filter(|(_, record)| {
            record.omissible_blobs().next().is_some()
                && !listings.contains_key(record.name().as_str())
        })
        .peekable();
    added_versions.peek().is_some()
        && added_versions.all(|(site, record)| {
            ledger.item(&repository_of(site, record).version(record.version.as_str())).is_some()
        })
}

/// Maps each version's name to what earlier bundles said about the version. The data comes from `reused`, the files that this incremental
/// bundle omits. `digest` identifies this bundle.
fn earlier_listings<'a>(
    ledger: &Ledger,
    digest: &str,
    reused: &'a [ReusedBlob],
) -> BTreeMap<&'a str, EarlierListing<'a>> {
    let mut imported_bundles = BTreeSet::<&str>::new();
    for hold in ledger.items().flat_map(|(_, item)| item.holds()) {
        if let HoldOwner::Bundle(bundle) = &hold.owner {
            imported_bundles.insert(bundle);
        }
    }
    let is_reimport = imported_bundles.contains(digest);
    let mut listings = BTreeMap::<_, EarlierListing<'a>>::new();
    for file in reused.iter().flat_map(|reused| &reused.files) {
        let listing = listings.entry(file.artifact.as_str()).or_default();
        listing.locks.extend(&file.locks);
        listing.tags.extend(&file.tags);
        listing.was_imported |= is_reimport
            || file.bundle.as_deref().is_some_and(|bundle| imported_bundles.contains(bundle));
    }
    listings
}

/// Whether `record` is a model or image with at least one tag. Always `false` for a package, because importing an old package version never
/// moves a tag back to that version.
fn is_tagged(record: &ArtifactRecord) -> bool {
    !record.tags.is_empty() && !record.kind.family().is_package()
}

/// Whether all tags of `record` are absent from the ledger. The default tag, such as `main`, always counts as present.
fn are_tags_removed(ledger: &Ledger, repository: &RepositoryId, record: &ArtifactRecord) -> bool {
    let default_tag = repository.mirror.preset().and_then(Preset::default_version);
    let mut tags = record.tags.iter().map(String::as_str);
    tags.all(|tag| Some(tag) != default_tag && ledger.tag(repository, tag).next().is_none())
}

fn is_held_by(item: Option<&Item>, lock: &str) -> bool {
    let owner = HoldOwner::Lock(lock.into());
    item.into_iter().flat_map(Item::holds).any(|hold| hold.owner == owner)
}

pub(crate) fn repository_of(site: &TransferMirror, record: &ArtifactRecord) -> RepositoryId {
    let mirror = MirrorId::new(record.kind.name(), &site.route().root().unwrap_or_default());
    let name = image_name(site, record);
    RepositoryId::new(mirror, name.as_deref().unwrap_or(&record.repository))
}
