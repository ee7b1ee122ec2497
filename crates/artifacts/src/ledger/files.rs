//! Classifies kept paths and user-typed names. Shared by commands and by the migration of legacy keeps.
use straightway_ledger::{FileRole, HoldOwner};
use straightway_mirrors::ArtifactName;
use straightway_proxy::redacted;

/// Classifies a file of the kept version `keep_name` as specific to that version, as shared between versions, or as a metadata document.
/// `stem` is the file's cache key, and `path` is its URL path.
pub(crate) fn role_of(keep_name: &str, stem: &str, path: &str, is_document: bool) -> FileRole {
    let version = keep_name.rsplit(['@', ':']).next().filter(|_| !keep_name.starts_with('/'));
    if redacted(path) == keep_name {
        FileRole::Distinct
    } else if is_document {
        FileRole::Document
    } else if version.is_some_and(|version| stem.contains(version)) {
        FileRole::Distinct
    } else {
        FileRole::Shared
    }
}

/// Converts `typed_name`, an artifact name as the user wrote it, into the [`HoldOwner`] on whose behalf the version is kept. Normalizes the
/// name, so that all spellings of a branch or tag give the same owner.
pub(crate) fn tag_owner(typed_name: &str) -> HoldOwner {
    let Ok(mut name) = typed_name.parse::<ArtifactName>() else {
        return HoldOwner::Name(typed_name.into());
    };
    if let Some(short_name) = name.kind.short_name(&name.repository) {
        name.repository = short_name.to_owned();
    }
    if name.kind.ignores_case() {
        name.repository.make_ascii_lowercase();
    }
    name.version.get_or_insert_with(|| name.kind.default_version().unwrap_or("latest").to_owned());
    HoldOwner::Name(name.to_string().into())
}
