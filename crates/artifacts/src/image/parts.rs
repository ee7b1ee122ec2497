//! Finds the manifests that belong to an image by its records, although nothing in them says so.
use std::collections::{BTreeSet, HashMap};

use straightway_mirrors::record::image::subject_of_tag;

use crate::stored::Artifact;
use crate::stored::kept::RepositoryKeep;
use crate::stored::repository::StoredRepository;

/// Gives each of `images`, which have their attachments, its parts. The records decide, because a manifest may be lost.
pub(super) fn assign(repository: &StoredRepository, images: &mut [Artifact]) {
    let own_records = repository.records.iter().filter(|record| record.artifact.is_own);
    let records: HashMap<_, _> =
        own_records.map(|record| (&*record.artifact.version, record)).collect();
    let is_part = |digest: &&str| {
        records
            .get(digest)
            .is_some_and(|it| it.tags.keys().all(|tag| subject_of_tag(tag).is_some()))
    };
    for image in images {
        let Some(revision) = image.revision.as_deref() else { continue };
        let attachments = image.attachments.iter().map(|attachment| &*attachment.digest);
        let roots = attachments.chain([revision]).filter_map(|digest| records.get(digest));
        let files = roots.flat_map(|record| &record.artifact.files);
        let manifests = files.filter_map(|file| file.name.strip_prefix("manifests/"));
        let parts: BTreeSet<_> = manifests.filter(|it| *it != revision).filter(is_part).collect();
        image.parts = parts.into_iter().map(str::to_owned).collect();
    }
}

/// Hides each signature whose tag has moved to a later one, so that it is kept and removed with its image and passes for no build.
/// `manifests[i]` lists the manifest digests of `images[i]`.
pub(super) fn attach_former_signatures(
    repository: &StoredRepository,
    images: &mut [Artifact],
    manifests: &[Vec<String>],
) {
    let records = repository.records_by_version();
    let mut loose = HashMap::new();
    for (index, image) in images.iter().enumerate() {
        let Some(digest) = image.revision.clone() else { continue };
        let is_kept_by_name = records.get(digest.as_str()).is_some_and(|record| !record.is_own);
        if image.pointers.is_empty() && !image.is_attachment && !is_kept_by_name {
            loose.insert(digest, index);
        }
    }
    let mut pushed_by_subject = HashMap::<_, Vec<_>>::new();
    for keep in repository.keeps.iter().filter(|keep| records.contains_key(&*keep.version)) {
        if let Some((subject, index)) = signed_manifest(keep).zip(loose.get(&keep.version)) {
            pushed_by_subject.entry(subject).or_default().push(index);
        }
    }
    for (image, manifests) in manifests.iter().enumerate() {
        let record = images[image].revision.as_deref().and_then(|digest| records.get(digest));
        let files = record.into_iter().flat_map(|record| &record.files);
        let imported = files.filter_map(|file| loose.get(file.name.strip_prefix("manifests/")?));
        let pushed = manifests.iter().filter_map(|digest| pushed_by_subject.get(digest)).flatten();
        for index in imported.chain(pushed.copied()).filter(|index| **index != image) {
            images[*index].is_attachment = true;
            let Artifact { revision, keys, files, .. } = images[*index].clone();
            images[image].parts.extend(revision.filter(|it| records.contains_key(it.as_str())));
            images[image].keys.extend(keys);
            images[image].files.extend(files);
        }
        images[image].files.sort_by(|file, other| file.name.cmp(&other.name));
        images[image].files.dedup_by(|file, other| file.name == other.name);
    }
}

/// The manifest that the version of `keep` signs, if it has only ever had tags of signatures. Its paths tell, because the ledger shows an
/// own tag only at its last version.
fn signed_manifest(keep: &RepositoryKeep) -> Option<String> {
    let references = keep.paths.iter().filter_map(|path| path.subject.version.as_deref());
    let tags = references.filter(|reference| !reference.contains(':'));
    tags.map(subject_of_tag).collect::<Option<Vec<_>>>()?.pop()
}
