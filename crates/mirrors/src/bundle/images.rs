//! Images as other tools name and list them.
//!
//! Signatures and referrers are entries of a bundle's index, and become parts of their images.
use std::collections::{BTreeMap, BTreeSet};

use crate::preset::host_in;
use crate::record::image::subject_of_tag;
use crate::record::{ArtifactRecord, ArtifactShape};

/// The name that Docker and Kubernetes make of a short one.
pub(super) fn full_name(name: &str) -> String {
    match name.split_once('/') {
        Some((first, _)) if host_in(first).is_some() => name.to_owned(),
        Some(_) => format!("docker.io/{name}"),
        None => format!("docker.io/library/{name}"),
    }
}

/// Moves each attachment into the records that have its subject. One without such a record stays by itself. `spend` is told of the
/// files that each step looks at.
pub(super) fn attach<E>(
    records: Vec<ArtifactRecord>,
    mut spend: impl FnMut(usize) -> Result<(), E>,
) -> Result<Vec<ArtifactRecord>, E> {
    let mut whole = Vec::new();
    let mut attachments = BTreeMap::<_, Vec<_>>::new();
    for record in records {
        match subject_of(&record) {
            Some(digest) => attachments
                .entry(format!("{}/manifests/{digest}", record.repository))
                .or_default()
                .push(record),
            None => whole.push(record),
        }
    }
    let mut used = BTreeSet::new();
    for image in whole.iter_mut().filter(|record| record.kind.shape() == ArtifactShape::Image) {
        // The files grow meanwhile, because a referrer may be signed too.
        for at in 0..usize::MAX {
            let Some(path) = image.files.get(at).map(|file| image.path_of(file)) else { break };
            for attachment in attachments.get(&path).into_iter().flatten() {
                let copied: usize = attachment
                    .referrers
                    .values()
                    .map(|referrer| referrer.descriptor.to_string().len() / 256)
                    .sum();
                spend(copied + attachment.files.len() + image.files.len() / 256)?;
                image.extend(attachment);
                image.signatures.extend(
                    attachment.tags.iter().map(|tag| (tag.clone(), attachment.version.clone())),
                );
                used.insert(path.clone());
            }
        }
    }
    attachments.retain(|subject, _| !used.contains(subject));
    whole.extend(attachments.into_values().flatten());
    Ok(whole)
}

/// The digest of the manifest that a signature or referrer is about. A referrer with a tag of its own is an artifact by itself.
fn subject_of(record: &ArtifactRecord) -> Option<String> {
    match record.tags.first().filter(|_| record.kind.shape() == ArtifactShape::Image) {
        Some(tag) => subject_of_tag(tag),
        None => Some(record.referrers.get(&record.version)?.subject.clone()),
    }
}
