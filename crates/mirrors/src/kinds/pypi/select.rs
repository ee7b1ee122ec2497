//! Chooses what pip and uv download for one release of a Python project.
use pep440_rs::Version;

use super::link::file_name_of_url;
use super::names::{METADATA_SUFFIX, parse_archive_name};
use crate::digest::Algorithm;
use crate::preset::locks::package::LockedPackage;
use crate::preset::{
    DocumentNeed, FurtherDocument, SelectError, SelectedFile, Selection, WantedVersion,
};
use crate::releases::{ReleaseRow, ReleaseTable};

/// A file on a Python project page, with the version taken from its file name.
struct ReleaseFile<'a> {
    version: String,
    /// The parsed version, used for ordering. `None` if the version is not valid under PEP 440.
    parsed_version: Option<Version>,
    file: ReleaseRow<'a>,
}

pub(super) fn select(
    wanted: &WantedVersion<'_>,
    table: &ReleaseTable,
) -> Result<Selection, SelectError> {
    let files = table.rows().filter_map(|file| {
        let version = parse_archive_name(&name_of(file))?.1.to_owned();
        Some(ReleaseFile { parsed_version: version.parse().ok(), version, file })
    });
    let files: Vec<_> = files.collect();
    let (version, files) = match wanted.locked {
        Some(package) => select_locked_release(&files, package, wanted.index)?,
        None => select_release(files, wanted.name.version.as_deref())
            .map_err(|reason| SelectError::Unusable { subject: wanted.name.to_string(), reason })?,
    };
    let files: Vec<_> = files.into_iter().map(|file| selected_file(file, wanted.locked)).collect();
    // Also cache the HTML page, if the index has one, because pip before 22.2 cannot read JSON.
    let html =
        table.is_json.then_some(FurtherDocument { accept: None, need: DocumentNeed::IfOffered });
    Ok(Selection { version, files, documents: Vec::from_iter(html) })
}

/// The mirror knows a file by its URL, whatever the page calls it.
fn name_of(file: ReleaseRow<'_>) -> String {
    file_name_of_url(&file.link().unwrap_or_default())
}

fn selected_file(file: ReleaseRow<'_>, locked: Option<&LockedPackage>) -> SelectedFile {
    let link = file.link().unwrap_or_default();
    let (path, query) = link.split_at(link.find('?').unwrap_or(link.len()));
    SelectedFile {
        name: name_of(file),
        metadata_link: file.has_metadata().then(|| format!("{path}{METADATA_SUFFIX}{query}")),
        size: file.size(),
        allowed_digests: locked.map_or_default(|package| package.digests_of(&name_of(file))),
        link,
    }
}

/// Selects the release that matches the pinned `package`, and returns its version and needed files. Includes yanked files, because
/// installers accept them when pinned.
fn select_locked_release<'a>(
    files: &[ReleaseFile<'a>],
    package: &LockedPackage,
    index: &str,
) -> Result<(String, Vec<ReleaseRow<'a>>), SelectError> {
    let unusable =
        |reason| SelectError::Unusable { subject: format!("{} in {index}", package.name), reason };
    if files.is_empty() {
        return Err(unusable("has a page without files; check the mirror's login".to_owned()));
    }
    let mut error = SelectError::NotInIndex(format!(
        "{} is not in {index}; a new release may take minutes to appear. If it comes from another index, name that one's path at the node with --index",
        package.name
    ));
    for version in package.versions_among(files.iter().map(|entry| &*entry.version)) {
        let parsed_version = version.parse::<Version>().ok();
        let release_files = || {
            files.iter().filter(|entry| {
                entry.version == version
                    || parsed_version.is_some() && entry.parsed_version == parsed_version
            })
        };
        let sha256_of = |entry: &ReleaseFile<'_>| {
            entry.file.digest().filter(|digest| digest.algorithm() == Algorithm::Sha256)
        };
        let named_digests: Vec<_> =
            release_files().map(|entry| (name_of(entry.file), sha256_of(entry))).collect();
        let offered_files: Vec<_> =
            named_digests.iter().map(|(name, digest)| (&**name, digest.as_ref())).collect();
        match package.select_files(&offered_files) {
            Err(reason) => error = unusable(reason),
            Ok(needed_flags) => {
                let selected_files: Vec<_> = release_files()
                    .zip(needed_flags)
                    .filter_map(|(entry, is_needed)| is_needed.then_some(entry))
                    .collect();
                let version =
                    selected_files.first().map_or(version, |entry| &entry.version).to_owned();
                return Ok((version, selected_files.into_iter().map(|entry| entry.file).collect()));
            }
        }
    }
    Err(error)
}

/// Selects a release as pip would, and returns its version and files. This is `requested_version`, or else the newest version that is not
/// yanked. A pre-release is chosen only if there is no final release.
fn select_release<'a>(
    mut files: Vec<ReleaseFile<'a>>,
    requested_version: Option<&str>,
) -> Result<(String, Vec<ReleaseRow<'a>>), String> {
    let has_version = |entry: &ReleaseFile<'_>, version: &str, parsed_version: &Option<Version>| {
        entry.version == version
            || parsed_version.is_some() && entry.parsed_version == *parsed_version
    };
    let available_files = files.iter().filter(|entry| !entry.file.is_yanked());
    let newest_version = available_files.max_by_key(|entry| {
        (
            entry.parsed_version.as_ref().map(|parsed_version| !parsed_version.any_prerelease()),
            &entry.parsed_version,
        )
    });
    let newest_version = newest_version.map(|entry| entry.version.clone());
    let target_version = requested_version
        .or(newest_version.as_deref())
        .ok_or("has no release that is not yanked")?;
    let parsed_version = target_version.parse().ok();
    files.retain(|entry| has_version(entry, target_version, &parsed_version));
    if files.iter().any(|entry| !entry.file.is_yanked()) {
        files.retain(|entry| !entry.file.is_yanked());
    }
    let version = files.first().map(|entry| entry.version.clone()).ok_or_else(|| {
        let suggestion = newest_version.as_ref().map(|newest_version| {
            format!(
                "; the newest one is {newest_version}, and a new release may take minutes to appear"
            )
        });
        format!("is no release in the index{}", suggestion.unwrap_or_default())
    })?;
    Ok((version, files.into_iter().map(|entry| entry.file).collect()))
}

#[cfg(test)]
mod tests {
    use super::super::table::page_reader;

    use super::*;

    /// A `!` marks a yanked file.
    fn chosen(versions: &str, named: Option<&str>) -> Option<(String, usize)> {
        let link = |text: &str| {
            format!("<a href='/a.zip' {}>", if text.ends_with('!') { "data-yanked" } else { "" })
        };
        let page: String = versions.split(' ').map(link).collect();
        let table = page_reader(String::new()).read(page.as_bytes())?;
        let files = versions.split(' ').zip(table.entries()).map(|(text, file)| {
            let version = text.trim_end_matches('!').to_owned();
            ReleaseFile { parsed_version: version.parse().ok(), version, file }
        });
        select_release(files.collect(), named).ok().map(|(version, files)| (version, files.len()))
    }

    #[test]
    fn the_release_is_the_one_that_pip_would_choose() {
        for (versions, named, expected) in [
            ("1.10 1.10.0 1.10! 1.9 2.0rc1 3.0! odd", None, Some(("1.10", 2))),
            ("1.0a1 1.0b1 1.0.dev1", None, Some(("1.0b1", 1))),
            ("1.0 2.0! 2.0!", Some("2"), Some(("2.0", 2))),
            ("1.0 odd", Some("odd"), Some(("odd", 1))),
            ("1.0", Some("1.1"), None),
            ("1.0!", None, None),
        ] {
            let expected = expected.map(|(version, files)| (version.to_owned(), files));
            assert_eq!(chosen(versions, named), expected, "{versions}");
        }
    }
}
