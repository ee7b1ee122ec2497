//! Refuses a record whose names could stand for anything else than its artifact.
use std::collections::BTreeSet;

use super::archive::MAX_ENTRY_BYTES;
use super::error::{BundleError, shown};
use crate::record::{ArtifactRecord, ArtifactShape, MAX_ALIASES, is_path, is_target};

/// Most branches and tags of one version.
pub(super) const MAX_TAGS: usize = 64;

pub(super) fn check(record: &ArtifactRecord) -> Result<(), BundleError> {
    let (rules, repository) = (record.kind.rules(), &*record.repository);
    require(
        rules.is_repository(repository) && is_path(repository),
        "the name of a repository",
        repository,
    )?;
    require(rules.is_version(&record.version), "a version", &record.version)?;
    require(
        !record.is_own || record.kind.shape() == ArtifactShape::Model,
        "an own model",
        repository,
    )?;
    if record.tags.len() > MAX_TAGS {
        return Err(BundleError::Oversized(shown(&record.name()), "more than 64 tags"));
    }
    record.tags.iter().try_for_each(|tag| require(rules.is_tag(tag), "a tag", tag))?;
    if record.aliases.len() > MAX_ALIASES {
        return Err(BundleError::Oversized(shown(&record.name()), "more than 16 aliases"));
    }
    for alias in &record.aliases {
        require(rules.is_repository(alias) && is_path(alias), "the name of a repository", alias)?;
    }
    // Only the manifests of an image make these.
    let mut attached = record.signatures.keys().chain(record.referrers.keys());
    attached.try_for_each(|attachment| {
        require(record.kind.shape() == ArtifactShape::Image, "a signature", attachment)
    })?;
    let mut names = BTreeSet::new();
    record.files.iter().try_for_each(|file| {
        let is_valid = is_path(&file.name)
            && file.size <= MAX_ENTRY_BYTES
            && names.insert(&file.name)
            && file.path.as_deref().is_none_or(is_target)
            && rules.may_have(record, file);
        require(is_valid, "a file of its artifact", &file.name)
    })
}

fn require(holds: bool, what: &'static str, text: &str) -> Result<(), BundleError> {
    if holds { Ok(()) } else { Err(BundleError::name(what, text)) }
}
