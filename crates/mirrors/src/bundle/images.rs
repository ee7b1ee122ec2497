//! Expands short image names, and attaches signatures and OCI referrers to their images.
//!
//! A bundle's index lists signatures and referrers as separate entries. An import merges them into the record of the image that they refer
//! to.
use std::collections::{BTreeMap, BTreeSet};

use crate::preset::Family;
use crate::preset::parse_host;
use crate::record::ArtifactRecord;
use crate::record::image::subject_of_tag;

/// Expands a short image name as Docker and Kubernetes do, such as `alpine` to `docker.io/library/alpine`.
pub(super) fn full_name(name: &str) -> String {
    match name.split_once('/') {
        Some((first_segment, _)) if parse_host(first_segment).is_some() => name.to_owned(),
        Some(_) => format!("docker.io/{name}"),
        None => format!("docker.io/library/{name}"),
    }
}

/// Merges the record of each signature or OCI referrer into the records of the images that it refers to. A record whose image is missing
/// stays separate. `charge_cost` receives the cost of each merge, counted in files, and can return an error to limit the work.
pub(super) fn attach_referrers<E>(
    records: Vec<ArtifactRecord>,
    mut charge_cost: impl FnMut(usize) -> Result<(), E>,
) -> Result<Vec<ArtifactRecord>, E> {
    let mut artifacts = Vec::new();
    let mut attachments = BTreeMap::<_, Vec<_>>::new();
    for record in records {
        match subject_of(&record) {
            Some(digest) => attachments
                .entry(format!("{}/manifests/{digest}", record.repository))
                .or_default()
                .push(record),
            None => artifacts.push(record),
        }
    }
    let mut attached_subjects = BTreeSet::new();
    for image in artifacts.iter_mut().filter(|record| record.kind.family() == Family::Image) {
        // Iterate by index, because the loop appends each referrer's files to `image.files`. The new files must be visited too, since a
        // referrer may itself be signed.
        for index in 0..usize::MAX {
            let Some(path) = image.files.get(index).map(|file| image.path_of(file)) else { break };
            for attachment in attachments.get(&path).into_iter().flatten() {
                let descriptor_cost: usize = attachment
                    .referrers
                    .values()
                    .map(|referrer| referrer.descriptor.to_string().len() / 256)
                    .sum();
                charge_cost(descriptor_cost + attachment.files.len() + image.files.len() / 256)?;
                image.extend(attachment);
                image.signatures.extend(
                    attachment.tags.iter().map(|tag| (tag.clone(), attachment.version.clone())),
                );
                attached_subjects.insert(path.clone());
            }
        }
    }
    attachments.retain(|subject, _| !attached_subjects.contains(subject));
    artifacts.extend(attachments.into_values().flatten());
    Ok(artifacts)
}

/// Returns the digest of the image manifest that `record` is attached to, if `record` is a signature or another OCI referrer. A referrer
/// with an ordinary tag counts as a separate artifact, so it yields `None`.
fn subject_of(record: &ArtifactRecord) -> Option<String> {
    match record.tags.first().filter(|_| record.kind.family() == Family::Image) {
        Some(tag) => subject_of_tag(tag),
        None => Some(record.referrers.get(&record.version)?.subject.clone()),
    }
}
