//! [`FetchPlan`]: what `warm` fetches for a version whose files a lock names.
use std::collections::BTreeMap;

use crate::preset::locks::hash::LockHash;
use crate::preset::selection::{SelectError, WantedVersion};
use crate::record::encoded_path;

/// The documents that a plan has asked for, by path.
pub type ReadDocuments = BTreeMap<String, Vec<u8>>;

/// The next step of [`PlainFiles::plan`](super::PlainFiles::plan). Paths are relative to the [index](WantedVersion::index).
#[derive(Debug, PartialEq, Eq)]
pub enum FetchStep {
    /// The plan depends on the short document at this path. If that is absent, the index lacks the version.
    Read(String),
    /// The plan is complete.
    Fetch(FetchPlan),
}

/// The files of one version.
#[derive(Debug, PartialEq, Eq)]
pub struct FetchPlan {
    /// The first one tells the version's name at the mirror.
    pub files: Vec<PlannedFile>,
}

/// One file of a [`FetchPlan`].
#[derive(Debug, PartialEq, Eq)]
pub struct PlannedFile {
    /// The percent-encoded path.
    pub path: String,
    /// The file must have one of these. Empty if any content is accepted.
    pub hashes: Vec<LockHash>,
    /// Whether the version is complete without it, if the service has no such file.
    pub is_optional: bool,
}

impl FetchPlan {
    /// Plans just the files that the lock lists.
    pub(crate) fn of_lock(wanted: &WantedVersion<'_>) -> Result<Self, SelectError> {
        let Some(package) = wanted.locked else {
            let kind = wanted.name.kind.family().package();
            let formats =
                kind.into_iter().flat_map(|kind| kind.locks().iter().map(|reader| reader.name));
            return Err(SelectError::Unusable {
                subject: wanted.name.to_string(),
                reason: format!(
                    "cannot be warmed by its name, which does not tell its files; give --file with {}",
                    formats.collect::<Vec<_>>().join(" or ")
                ),
            });
        };
        let files = package.files.keys().map(|name| PlannedFile {
            path: format!("{}{}", package.folder, encoded_path(name)),
            hashes: package.lock_hashes_of(name),
            is_optional: false,
        });
        Ok(Self { files: files.collect() })
    }
}
