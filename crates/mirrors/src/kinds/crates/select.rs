//! Chooses what cargo downloads for one version of a crate.
use super::paths::{file_name, parse_download_path};
use crate::entry::MAX_ENTRY_BYTES;
use crate::preset::{SelectError, SelectedFile, Selection, WantedVersion, semantic_rank};
use crate::releases::{ReleaseRow, ReleaseTable};

/// Without a version, the name means the highest one that is not yanked.
pub(super) fn select(
    wanted: &WantedVersion<'_>,
    table: &ReleaseTable,
) -> Result<Selection, SelectError> {
    let releases = || table.rows().filter(|row| !row.name().is_empty());
    let newest =
        releases().filter(|row| !row.is_yanked()).max_by_key(|row| semantic_rank(row.name()));
    let release = match wanted.name.version.as_deref() {
        // A user may leave out the part after `+`, as in a requirement.
        Some(version) => table.rows_with_key(version).next().or_else(|| {
            releases().find(|row| {
                wanted.locked.is_none() && row.name().split('+').next() == Some(version)
            })
        }),
        None => newest,
    };
    let release =
        release.ok_or_else(|| SelectError::NotInIndex(absence_message(wanted, newest)))?;
    let unusable = |reason| SelectError::Unusable { subject: wanted.name.to_string(), reason };
    let path = release.link().unwrap_or_default();
    let (name, version) = parse_download_path(&path).ok_or_else(|| {
        let limit = MAX_ENTRY_BYTES >> 10;
        unusable(format!("has a row in the index that is malformed or longer than {limit} KiB; carry it with cargo vendor"))
    })?;
    let name = file_name(&name, &version);
    if let Some(package) = wanted.locked {
        package.select_files(&[(&name, release.digest().as_ref())]).map_err(unusable)?;
    }
    let file = SelectedFile {
        allowed_digests: wanted.locked.map_or_default(|package| package.digests_of(&name)),
        name,
        link: format!("{}{path}", wanted.index),
        metadata_link: None,
        size: None,
    };
    Ok(Selection { version, files: vec![file], documents: Vec::new() })
}

fn absence_message(wanted: &WantedVersion<'_>, newest: Option<ReleaseRow<'_>>) -> String {
    let WantedVersion { name, index, .. } = wanted;
    let example = newest.map_or_default(|row| format!(", such as {}", row.name()));
    if name.version.is_none() {
        format!("{name} has no version in {index} that is not yanked; name an exact one")
    } else {
        format!(
            "{name} is not in {index}; name an exact version{example}. A new release may take minutes to appear"
        )
    }
}
