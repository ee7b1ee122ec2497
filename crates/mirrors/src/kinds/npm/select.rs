//! Chooses what npm downloads for one version of a package.
use super::paths::tarball_name;
use crate::preset::{
    DocumentNeed, FurtherDocument, SelectError, SelectedFile, Selection, WantedVersion,
};
use crate::releases::{ReleaseRow, ReleaseTable};

pub(super) const DEFAULT_TAG: &str = "latest";

/// The name may have a version or a tag. `accept` selects the abbreviated document, from which `table` was made.
pub(super) fn select(
    wanted: &WantedVersion<'_>,
    table: &ReleaseTable,
    accept: &'static str,
) -> Result<Selection, SelectError> {
    if !table.is_json {
        return Err(SelectError::NotJson);
    }
    let tag_or_version = wanted.name.version.as_deref().unwrap_or(DEFAULT_TAG);
    let version = table.tagged(tag_or_version).unwrap_or(tag_or_version);
    let Some(link) = table.entry(version).and_then(ReleaseRow::link) else {
        return Err(SelectError::NotInIndex(absence_message(wanted, version, table)));
    };
    let tarball = SelectedFile {
        name: tarball_name(&wanted.name.repository, version),
        allowed_digests: wanted.locked.map_or_default(|package| package.digests_of(&link)),
        link,
        metadata_link: None,
        size: None,
    };
    let documents = vec![
        // Also cache the full metadata. pnpm may require a version's publication time, which the abbreviated form lacks.
        FurtherDocument { accept: None, need: DocumentNeed::IfAvailable },
        FurtherDocument { accept: Some(accept), need: DocumentNeed::ForAnyHost },
    ];
    Ok(Selection { version: version.to_owned(), files: vec![tarball], documents })
}

fn absence_message(wanted: &WantedVersion<'_>, version: &str, table: &ReleaseTable) -> String {
    let name = wanted.name;
    if table.restricts(version) {
        let mut lines = table.restriction_message.lines();
        let reason = lines
            .find(|line| line.split([' ', ',']).any(|word| word.ends_with(&format!("@{version}"))));
        return format!("{name} is refused: {}", reason.unwrap_or(&table.restriction_message));
    }
    let suggestion =
        table.tagged(DEFAULT_TAG).map_or_default(|latest| format!(", such as {latest}"));
    format!(
        "{name} is not in the registry; name a tag or an exact version{suggestion}. A new release may take minutes to appear"
    )
}
