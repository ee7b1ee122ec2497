//! Describes versions by their stored files alone, so that they can be exported after the ledger was lost.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use straightway_ledger::{ItemId, Ledger};
use straightway_mirrors::package::ArchiveDescriber;

use straightway_mirrors::record::image::subject_of_tag;
use straightway_mirrors::record::{ArtifactRecord, RecordKind, own_commit};
use straightway_mirrors::{Family, HubRequest};
use straightway_proxy::keep::KeepablePath;
use tokio::task::spawn_blocking;

use crate::ledger::DAMAGED_LEDGER;
use crate::stored::Artifact;
use crate::stored::reader::StoredReader;

pub(super) const LOST_RECORDS_WARNING: &str = "the ledger is lost, so imported versions are described by their files. The last stored commit of a model gets main, \
    the only kept image of a repository gets its tags, and packages lack dates, dist-tags and requires-python. Each kept version of a reserved name counts as an own one, even if it came from the service; check versions and tags after the import, \
    and use straightway tag. Other kinds of packages and kept paths are left out, so keep them again before you release damaged-ledger";

/// A tarball is read into memory.
const MAX_TARBALL_BYTES: u64 = 256 << 20;
/// Warnings are sent in headers, whose size is limited.
const MAX_NAMED_TAGS: usize = 20;

/// Marks the versions that the keep [`DAMAGED_LEDGER`] protects as kept, and stands in for their records. Returns warnings.
pub(super) fn describe(ledger: &Ledger, artifacts: &mut [Artifact]) -> Vec<String> {
    let Some(keep) = ledger.item(&ItemId::Paths(DAMAGED_LEDGER.into())) else { return Vec::new() };
    let stems: BTreeSet<&str> = keep.files().map(|file| &*file.key).collect();
    let repository =
        |artifact: &Artifact| (artifact.route.name().clone(), artifact.name.repository.clone());
    let mut with_main: HashSet<_> =
        artifacts.iter().filter(|artifact| artifact.is_default()).map(repository).collect();
    let mut warnings = Vec::new();
    artifacts.sort_by_key(|artifact| Reverse(artifact.stored_ms));
    for artifact in artifacts.iter_mut().filter(|artifact| artifact.records.is_empty()) {
        if !artifact.files.iter().any(|file| file.stem().is_some_and(|stem| stems.contains(stem))) {
            continue;
        }
        for file in &mut artifact.files {
            file.is_kept = true;
        }
        // The other versions get their records from their files.
        if let Some(kind) = kind_of(artifact)
            && kind.family() != Family::Hub
            && describer_of(artifact).is_none()
            && let Some(record) = empty_record(kind, artifact).filter(|record| record.is_own)
        {
            artifact.records = Arc::new(vec![record]);
        }
        if artifact.name.kind.family() != Family::Hub || artifact.is_listed {
            continue;
        }
        artifact.is_listed = true;
        if with_main.insert(repository(artifact)) {
            artifact.pointers.push(HubRequest::MAIN.to_owned());
        }
        match own_record(artifact) {
            Some(record) => artifact.records = Arc::new(vec![record]),
            None => warnings.push(format!(
                "{} has lost the list of its files, so it is exported with those that are stored, and not as an own model",
                artifact.versioned_name()
            )),
        }
    }
    let mut images = BTreeMap::<_, Vec<_>>::new();
    for artifact in artifacts {
        if let Some(prefix) = manifest_prefix(artifact) {
            images.entry(prefix).or_default().push(artifact);
        }
    }
    for (prefix, mut images) in images {
        let references =
            stems.range(prefix.as_str()..).map_while(|stem| stem.strip_prefix(&prefix));
        warnings.extend(restore_tags(&mut images, references));
    }
    warnings
}

/// Takes the entries of versions without a record from their tarballs, if their kind needs that. Returns warnings.
pub(super) async fn describe_tarballs(
    reader: &StoredReader,
    artifacts: &mut [Artifact],
) -> Vec<String> {
    let mut warnings = Vec::new();
    for artifact in artifacts {
        let Some(describe) = describer_of(artifact) else { continue };
        if !artifact.records.is_empty() {
            continue;
        }
        match record_by_tarball(reader, artifact, describe).await {
            Some(record) => artifact.records = Arc::new(vec![record]),
            None if artifact.is_listed => {}
            None => warnings.push(format!(
                "the package.json of {} cannot be read, so only a lock file can install it; import its bundle again if you have it",
                artifact.versioned_name()
            )),
        }
    }
    warnings
}

fn describer_of(artifact: &Artifact) -> Option<ArchiveDescriber> {
    artifact.name.kind.family().package()?.uploads()?.archive_describer()
}

async fn record_by_tarball(
    reader: &StoredReader,
    package: &Artifact,
    describe: ArchiveDescriber,
) -> Option<ArtifactRecord> {
    let record = empty_record(kind_of(package)?, package)?;
    let tarball =
        reader.read_file(package, package.files.first()?, MAX_TARBALL_BYTES).await.ok()?;
    spawn_blocking(move || describe(record, &tarball)).await.ok()?
}

/// A protected version of a reserved name counts as an own one, because the service is never asked for that name.
fn empty_record(kind: RecordKind, artifact: &Artifact) -> Option<ArtifactRecord> {
    let name = &artifact.name.repository;
    let is_own = artifact.route.reserves(name) && artifact.files.iter().any(|file| file.is_kept);
    Some(ArtifactRecord {
        is_own,
        ..ArtifactRecord::new(kind, name.clone(), artifact.revision.clone()?)
    })
}

/// The protected `references` of a repository are its kept tags and manifests, but do not say which belong together. So the tags go to
/// an image only if it has all those manifests. Otherwise the result is a warning that lists them.
fn restore_tags<'a>(
    images: &mut [&mut Artifact],
    references: impl Iterator<Item = &'a str>,
) -> Option<String> {
    let (digests, mut tags): (Vec<_>, Vec<_>) = references.partition(|text| text.contains(':'));
    tags.retain(|tag| !images.iter().any(|image| has_tag(image, tag)));
    let has_manifest = |image: &Artifact, digest: &str| {
        image.documents.iter().any(|document| document.path.ends_with(digest))
    };
    let only_image = images.iter_mut().find(|image| {
        image.revision.as_deref().is_some_and(|revision| digests.contains(&revision))
            && digests.iter().all(|digest| has_manifest(image, digest))
    });
    if let Some(image) = only_image {
        let image_tags = tags.extract_if(.., |tag| subject_of_tag(tag).is_none());
        image.pointers.extend(image_tags.map(str::to_owned));
    }
    let repository = &images.first().filter(|_| !tags.is_empty())?.name.repository;
    let more = if tags.len() > MAX_NAMED_TAGS { " and more" } else { "" };
    tags.truncate(MAX_NAMED_TAGS);
    Some(format!(
        "only the ledger knew which images of {repository} had the tags {}{more}; pull them by digest, or use straightway tag",
        tags.join(", ")
    ))
}

fn has_tag(image: &Artifact, tag: &str) -> bool {
    image.has_version(Some(tag))
        || image.attachments.iter().any(|attachment| attachment.tag.as_deref() == Some(tag))
}

/// The beginning of the stems of all manifests in an image's repository.
fn manifest_prefix(image: &Artifact) -> Option<String> {
    let kind = kind_of(image).filter(|kind| *kind == RecordKind::Docker)?;
    let path = kind.rules().pointer_paths(&image.name.repository, "tag").pop()?;
    Some(KeepablePath::relative_to(&image.route, &path)?.stem().strip_suffix("tag")?.to_owned())
}

fn kind_of(artifact: &Artifact) -> Option<RecordKind> {
    artifact.name.kind.record_kind()
}

/// Recognises an own model by its commit, which also proves that the names of all its files are known.
fn own_record(model: &Artifact) -> Option<ArtifactRecord> {
    let commit = own_commit(
        model.files.iter().filter_map(|file| Some((&*file.name, file.digest.as_ref()?))),
    );
    let record =
        ArtifactRecord::new(RecordKind::HuggingFace, model.name.repository.clone(), commit);
    model.has_version(Some(&record.version)).then_some(ArtifactRecord { is_own: true, ..record })
}
