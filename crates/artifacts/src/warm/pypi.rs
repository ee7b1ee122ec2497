//! Reproduces the requests with which pip and uv install one release of a Python project.
use pep440_rs::Version;
use straightway_mirrors::lock::LockedPackage;
use straightway_mirrors::{Algorithm, ArtifactName, ReleaseRow, UpstreamLocation};

use super::error::WarmError;
use super::listing::{TargetLister, WantedResponse};
use super::requests::ClientRequest;

/// An `Accept` header that prefers the JSON project page, as pip and uv do. The mirror caches one page for all clients that accept JSON.
const ACCEPT: &str = "application/vnd.pypi.simple.v1+json, text/html; q=0.01";

/// A file on a Python project page, with the version taken from its file name.
struct ReleaseFile<'a> {
    version: String,
    /// The parsed version, used for ordering. `None` if the version is not valid under PEP 440.
    parsed_version: Option<Version>,
    file: ReleaseRow<'a>,
}

/// Adds the selected files of a Python release in `index`, and their metadata, to `lister`. Returns the resolved version.
pub(super) async fn list(
    lister: &mut TargetLister<'_>,
    index: &str,
    name: &ArtifactName,
    locked_package: Option<&LockedPackage>,
) -> Result<String, WarmError> {
    let request = lister.build_get(format!("{index}{}/", name.repository));
    let page =
        lister.fetch_document(ClientRequest { accept: Some(ACCEPT), ..request.clone() }).await?;
    let table = page.table(name.kind)?;
    let files = table.entries().filter_map(|file| {
        let place = UpstreamLocation { host: None, path: file.name().to_owned(), query: None };
        let version = name.kind.subject(&place)?.version?;
        Some(ReleaseFile { parsed_version: version.parse().ok(), version, file })
    });
    let display_name = name.to_string();
    let files: Vec<_> = files.collect();
    let (version, files) = match locked_package {
        Some(package) => select_locked_release(&files, package, index)?,
        None => select_release(files, name.version.as_deref())
            .map_err(|reason| WarmError::unusable(&display_name, reason))?,
    };
    let files = lister.options.selection.choose(&display_name, files, |file| file.name())?;
    let names: Vec<_> = files.iter().map(|file| file.name()).collect();
    lister.wheel_gap = locked_package.and_then(|package| package.find_wheel_gap(&names));
    // Also cache the HTML page, if the index has one, because pip before 22.2 cannot read JSON. Skip this if the links are signed, because
    // a second page would carry different signatures.
    if page.bytes.trim_ascii_start().starts_with(b"{")
        && !files.iter().any(|file| file.link().is_some_and(|link| link.contains('?')))
    {
        match lister.fetch_document(request).await {
            Err(error) if !error.is_client_error() => return Err(error),
            _ => {}
        }
    }
    for file in files {
        let path = lister.resolve_link(&page, &file.link().unwrap_or_default())?;
        if file.has_metadata() {
            let (base_path, query) = path.split_at(path.find('?').unwrap_or(path.len()));
            let metadata = WantedResponse::file(
                lister.build_get(format!("{base_path}.metadata{query}")),
                Some(0),
            );
            lister.wanted_responses.push(WantedResponse { is_file: false, ..metadata });
        }
        let archive = WantedResponse::file(lister.build_get(path), file.size());
        let allowed_digests =
            locked_package.map(|package| package.digests_of(file.name())).unwrap_or_default();
        lister.wanted_responses.push(WantedResponse { allowed_digests, ..archive });
    }
    Ok(version)
}

/// Selects the release that matches the pinned `package`, and returns its version and needed files. Includes yanked files, because
/// installers accept them when pinned.
fn select_locked_release<'a>(
    files: &[ReleaseFile<'a>],
    package: &LockedPackage,
    index: &str,
) -> Result<(String, Vec<ReleaseRow<'a>>), WarmError> {
    let unusable = |reason| WarmError::unusable(&format!("{} in {index}", package.name), reason);
    if files.is_empty() {
        return Err(unusable("has a page without files; check the mirror's login".to_owned()));
    }
    let mut error = WarmError::NotInIndex(format!(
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
        let digests: Vec<_> = release_files().map(sha256_of).collect();
        let offered_files: Vec<_> = release_files()
            .zip(&digests)
            .map(|(entry, digest)| (entry.file.name(), digest.as_ref()))
            .collect();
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
    use straightway_mirrors::record::RecordKind;

    use super::*;

    /// A `!` marks a yanked file.
    fn chosen(versions: &str, named: Option<&str>) -> Option<(String, usize)> {
        let link = |text: &str| {
            format!("<a href='/a.zip' {}>", if text.ends_with('!') { "data-yanked" } else { "" })
        };
        let page: String = versions.split(' ').map(link).collect();
        let table = RecordKind::PyPi.family().index_reader("")?.read(page.as_bytes())?;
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
