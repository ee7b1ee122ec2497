//! Decides which versions to skip when importing an update (an incremental bundle). It does no I/O.
//!
//! An update lists all versions that the other site has exported, including old ones that this site has since removed. A removed version
//! must not fail the import or be restored by it. However, the import must fail if a version is missing because an earlier bundle never
//! arrived.
use std::collections::{BTreeMap, BTreeSet};

use straightway_ledger::{Item, Ledger, MirrorId, Owner, Precondition, RepositoryId};
use straightway_mirrors::Preset;
use straightway_mirrors::bundle::ReusedBlob;
use straightway_mirrors::record::{ArtifactRecord, ArtifactShape};
use straightway_proxy::transfer::MirrorSite;

use super::reuse::{ReuseSources, SitedRecord, image_name};

/// What the predecessors of an incremental bundle say about one version. `locks` names the lock files that listed the version.
#[derive(Default)]
struct EarlierListing<'a> {
    locks: BTreeSet<&'a String>,
    /// Whether the ledger shows that this site has imported a bundle that lists the version.
    has_arrived: bool,
}

/// Stops an incremental bundle from restoring content that this site has deliberately removed. Drops the removed versions from `artifacts`.
/// Also drops references to lock files that no longer protect a version at this site. Returns
/// `(names of the dropped versions, preconditions)`. The site may remove more during the import, so the commit must check the
/// preconditions.
///
/// `digest` identifies the bundle. `reused` lists the files that the bundle omits, and `sources` their stored copies. With `skips_missing`,
/// all earlier bundles count as imported, and every version that needs a missing file is dropped too.
pub(super) fn skip_removed(
    ledger: &Ledger,
    digest: &str,
    artifacts: &mut Vec<SitedRecord>,
    reused: &[ReusedBlob],
    sources: &ReuseSources,
    skips_missing: bool,
) -> (BTreeSet<String>, Vec<Precondition>) {
    let listings = earlier_listings(ledger, digest, reused);
    let left_out: BTreeSet<_> = reused.iter().map(|reused| &reused.blob.hex).collect();
    let mut tagged = BTreeMap::<_, BTreeSet<String>>::new();
    for (site, record) in artifacts.iter().filter(|(_, record)| is_tagged(record)) {
        tagged.entry(repository_of(site, record)).or_default().insert(record.version.clone());
    }
    let is_known = adds_only_known_versions(ledger, artifacts, &listings);
    let mut skipped = BTreeSet::new();
    let mut preconditions = Vec::new();
    artifacts.retain_mut(|(site, record)| {
        let lacks_file =
            blobs_of(record).any(|hex| left_out.contains(hex) && !sources.contains_key(hex));
        if lacks_file && skips_missing {
            skipped.insert(record.name());
            return false;
        }
        let Some(earlier) = listings.get(record.name().as_str()) else { return true };
        let has_arrived = earlier.has_arrived || is_known || skips_missing;
        let repository = repository_of(site, record);
        let mut with_tags = tagged.get(&repository).into_iter().flatten();
        let has_successor = with_tags.any(|version| *version != record.version);
        let id = repository.version(record.version.as_str());
        let item = ledger.item(&id);
        let is_only_listed = blobs_of(record).all(|hex| left_out.contains(hex))
            && record.locks.iter().all(|lock| earlier.locks.contains(lock));
        let is_gone = item.is_none() || lacks_file;
        let is_held = item.is_some_and(Item::is_held);
        // If a tag, lock file or bundle still keeps a missing version, the version was lost rather than deliberately removed.
        let was_given_up = has_arrived && !is_held;
        let is_old = if is_tagged(record) {
            // If the whole repository was removed, even the version with the default tag can be skipped. No version remains, so no tag can
            // be left pointing to an outdated one.
            let is_name_removed =
                earlier.has_arrived && lacks_file && ledger.versions(&repository).next().is_none();
            is_name_removed
                || has_successor && was_given_up && are_tags_removed(ledger, &repository, record)
        } else {
            has_successor || was_given_up
        };
        if is_only_listed && is_gone && is_old {
            skipped.insert(record.name());
            return false;
        }
        if has_arrived && is_held {
            record.locks.retain(|lock| !earlier.locks.contains(lock) || is_held_by(item, lock));
            for lock in record.locks.iter().filter(|lock| earlier.locks.contains(*lock)) {
                let owner = Owner::Lock(lock.as_str().into());
                preconditions.push(Precondition::Hold(id.clone(), owner));
            }
        }
        if is_only_listed && item.is_some() {
            preconditions.push(Precondition::Item(id));
        }
        true
    });
    (skipped, preconditions)
}

/// Detects a repeated import or a rollback. Looks at the versions that the incremental bundle adds to its predecessors. Returns `true` if
/// there is at least one such version, and the ledger already has all of them.
///
/// The ledger alone does not always show which bundles were imported. That information is missing after a restore, after an import by an
/// earlier release, and after an import without `--keep`.
fn adds_only_known_versions(
    ledger: &Ledger,
    artifacts: &[SitedRecord],
    listings: &BTreeMap<&str, EarlierListing<'_>>,
) -> bool {
    let mut added = artifacts
        .iter()
        .filter(|(_, record)| {
            blobs_of(record).next().is_some() && !listings.contains_key(record.name().as_str())
        })
        .peekable();
    added.peek().is_some()
        && added.all(|(site, record)| {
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
    let mut imported = BTreeSet::<&str>::new();
    for hold in ledger.items().flat_map(|(_, item)| item.holds()) {
        if let Owner::Bundle(bundle) = &hold.owner {
            imported.insert(bundle);
        }
    }
    let is_repeated = imported.contains(digest);
    let mut listings = BTreeMap::<_, EarlierListing<'a>>::new();
    for file in reused.iter().flat_map(|reused| &reused.files) {
        let listing = listings.entry(file.artifact.as_str()).or_default();
        listing.locks.extend(&file.locks);
        listing.has_arrived |=
            is_repeated || file.bundle.as_deref().is_some_and(|bundle| imported.contains(bundle));
    }
    listings
}

/// Whether `record` is a model or image with at least one tag. Always `false` for a package, because importing an old package version never
/// moves a tag back to that version.
fn is_tagged(record: &ArtifactRecord) -> bool {
    !record.tags.is_empty() && record.kind.shape() != ArtifactShape::Package
}

/// Whether all tags of `record` are absent from the ledger. The default tag, such as `main`, always counts as present.
fn are_tags_removed(ledger: &Ledger, repository: &RepositoryId, record: &ArtifactRecord) -> bool {
    let default = repository.mirror.preset().and_then(Preset::default_version);
    let mut tags = record.tags.iter().map(String::as_str);
    tags.all(|tag| Some(tag) != default && ledger.tag(repository, tag).next().is_none())
}

/// Returns the hex digests of a record's blobs. Skips manifests and empty files, because an incremental bundle always includes them.
fn blobs_of(record: &ArtifactRecord) -> impl Iterator<Item = &String> {
    let files = record.files.iter().filter(|file| file.size > 0 && file.media_type.is_none());
    files.filter_map(|file| file.blob.as_ref())
}

fn is_held_by(item: Option<&Item>, lock: &str) -> bool {
    let owner = Owner::Lock(lock.into());
    item.into_iter().flat_map(Item::holds).any(|hold| hold.owner == owner)
}

fn repository_of(site: &MirrorSite, record: &ArtifactRecord) -> RepositoryId {
    let mirror = MirrorId::new(record.kind.name(), &site.route().root().unwrap_or_default());
    let name = image_name(site, record);
    RepositoryId::new(mirror, name.as_deref().unwrap_or(&record.repository))
}
