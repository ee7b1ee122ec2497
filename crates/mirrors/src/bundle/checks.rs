//! Validates the names in an artifact record, so that they cannot resolve to unrelated content.
use std::collections::BTreeSet;

use super::archive::MAX_ENTRY_BYTES;
use super::error::{BundleError, truncate_for_message};
use crate::preset::Family;
use crate::record::{ArtifactRecord, MAX_ALIASES, is_safe_path, is_safe_relative_path};

/// Maximum number of branches and tags of one version.
pub(super) const MAX_TAGS: usize = 64;
/// Maximum number of lock file digests recorded for one version.
pub(super) const MAX_LOCKS: usize = 64;
/// The number of hex digits in the digest that identifies a lock file or bundle.
pub(super) const OWNER_DIGITS: usize = 32;

pub(super) fn check(record: &ArtifactRecord) -> Result<(), BundleError> {
    let rules = record.kind.rules();
    let repository = &*record.repository;
    require(
        rules.is_repository(repository) && is_safe_path(repository),
        "the name of a repository",
        repository,
    )?;
    require(rules.is_version(&record.version), "a version", &record.version)?;
    if record.tags.len() > MAX_TAGS {
        return Err(BundleError::Oversized(
            truncate_for_message(&record.name()),
            "more than 64 tags",
        ));
    }
    record.tags.iter().try_for_each(|tag| require(rules.is_tag(tag), "a tag", tag))?;
    let has_valid_labels = record.has_labels() && record.labels.is_valid();
    require(
        record.labels.is_empty() || has_valid_labels,
        "a version with labels",
        &record.version,
    )?;
    if record.locks.len() > MAX_LOCKS {
        return Err(BundleError::Oversized(
            truncate_for_message(&record.name()),
            "more than 64 locks",
        ));
    }
    record
        .locks
        .iter()
        .try_for_each(|lock| require(is_lock_digest(lock), "the digest of a lock", lock))?;
    if record.aliases.len() > MAX_ALIASES {
        return Err(BundleError::Oversized(
            truncate_for_message(&record.name()),
            "more than 16 aliases",
        ));
    }
    for alias in &record.aliases {
        require(
            rules.is_repository(alias) && is_safe_path(alias),
            "the name of a repository",
            alias,
        )?;
    }
    // Reject signatures and referrers on a model or package, because they can only come from an image's manifests.
    let mut attachments = record.signatures.keys().chain(record.referrers.keys());
    attachments.try_for_each(|attachment| {
        require(record.kind.family() == Family::Image, "a signature", attachment)
    })?;
    let mut seen_names = BTreeSet::new();
    record.files.iter().try_for_each(|file| {
        let is_valid = is_safe_path(&file.name)
            && file.size <= MAX_ENTRY_BYTES
            && seen_names.insert(&file.name)
            && file.path.as_deref().is_none_or(is_safe_relative_path)
            && rules.may_have(record, file);
        require(is_valid, "a file of its artifact", &file.name)
    })
}

pub(super) fn is_lock_digest(text: &str) -> bool {
    text.len() == OWNER_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn require(is_valid: bool, expected: &'static str, text: &str) -> Result<(), BundleError> {
    if is_valid { Ok(()) } else { Err(BundleError::invalid_name(expected, text)) }
}
