//! Reproduces the requests with which pip and uv install one release of a Python project.
use pep440_rs::Version;
use straightway_mirrors::{ArtifactName, Place, ProjectFile};

use super::error::WarmError;
use super::listing::{TargetLister, WantedResponse};
use super::locked::index_paths;
use super::requests::ClientRequest;
use crate::lock::LockedPackage;

/// An `Accept` header that prefers the JSON project page, as pip and uv do. The mirror caches one page for all clients that accept JSON.
const ACCEPT: &str = "application/vnd.pypi.simple.v1+json, text/html; q=0.01";

/// A file on a Python project page, with the version taken from its file name.
struct ReleaseFile {
    version: String,
    /// The parsed version, used for ordering. `None` if the version is not valid under PEP 440.
    rank: Option<Version>,
    file: ProjectFile,
}

/// Adds the selected files of a Python release, and their metadata, to `lister`. Uses the first index that has the release. Returns the
/// resolved version.
pub(super) async fn list(
    lister: &mut TargetLister<'_>,
    name: &ArtifactName,
    locked: Option<&LockedPackage>,
) -> Result<String, WarmError> {
    let mirror = lister.mirror;
    let mut paths = lister.options.indexes.clone();
    let main = format!("{mirror}simple/");
    if paths.is_empty() || locked.is_some() {
        paths.push(main.clone());
    }
    if let Some(package) = locked {
        paths = index_paths(lister.requests.0, &package.indexes, &paths);
    }
    let has_hashes = locked.is_some_and(LockedPackage::has_hashes);
    let mut failures = Vec::new();
    for index in paths {
        // For any index but the default, allow links to every path on the node, because only the node knows that mirror's root. This is
        // safe because the links are fetched without credentials.
        lister.mirror = if index == main { mirror } else { "/" };
        lister.wanted.clear();
        let error = match list_from_index(lister, &index, name, locked).await {
            Ok(version) => return Ok(version),
            Err(error) => error,
        };
        // Try the next index only if the package is absent, or if the lock file's hashes will verify it. After any other failure, the next
        // index could supply an attacker's package of the same name.
        let weight = match &error {
            WarmError::Refused { status, .. } if matches!(status.as_u16(), 403 | 404) => 0,
            WarmError::NotInIndex(_) => 1,
            WarmError::Unusable { .. } if has_hashes => 2,
            _ => return Err(error),
        };
        failures.push((weight, error));
    }
    let failure = failures.into_iter().max_by_key(|(weight, _)| *weight).map(|(_, error)| error);
    Err(failure.unwrap_or_else(|| {
        WarmError::unusable(&name.to_string(), "has no index; name one with --index")
    }))
}

async fn list_from_index(
    lister: &mut TargetLister<'_>,
    index: &str,
    name: &ArtifactName,
    locked: Option<&LockedPackage>,
) -> Result<String, WarmError> {
    let request = lister.build_get(format!("{index}{}/", name.repository));
    let page =
        lister.fetch_document(ClientRequest { accept: Some(ACCEPT), ..request.clone() }).await?;
    let files = ProjectFile::all_in(&page.bytes).into_iter().filter_map(|file| {
        let place = Place { host: None, path: file.name.clone(), query: None };
        let version = name.kind.subject(&place)?.version?;
        Some(ReleaseFile { rank: version.parse().ok(), version, file })
    });
    let shown = name.to_string();
    let files: Vec<_> = files.collect();
    let (version, files) = match locked {
        Some(package) => select_locked_release(&files, package, index)?,
        None => select_release(files, name.version.as_deref())
            .map_err(|why| WarmError::unusable(&shown, why))?,
    };
    let files = lister.options.selection.choose(&shown, files, |file| &file.name)?;
    let names: Vec<_> = files.iter().map(|file| &*file.name).collect();
    lister.gap = locked.and_then(|package| package.find_wheel_gap(&names));
    // Also cache the HTML page, if the index has one, because pip before 22.2 cannot read JSON. Skip this if the links are signed, because
    // a second page would carry different signatures.
    if page.bytes.trim_ascii_start().starts_with(b"{")
        && !files.iter().any(|file| file.link.contains('?'))
    {
        match lister.fetch_document(request).await {
            Err(error) if !error.is_client_error() => return Err(error),
            _ => {}
        }
    }
    for file in files {
        let path = lister.resolve_link(&page, &file.link)?;
        if file.has_metadata {
            let (bare, query) = path.split_at(path.find('?').unwrap_or(path.len()));
            let metadata =
                WantedResponse::file(lister.build_get(format!("{bare}.metadata{query}")), Some(0));
            lister.wanted.push(WantedResponse { is_file: false, ..metadata });
        }
        let archive = WantedResponse::file(lister.build_get(path), file.len);
        let allowed = locked.map(|package| package.digests_of(&file.name)).unwrap_or_default();
        lister.wanted.push(WantedResponse { allowed, ..archive });
    }
    Ok(version)
}

/// Selects the release that matches the pinned `package`, and returns its version and needed files. Includes yanked files, because
/// installers accept them when pinned.
fn select_locked_release(
    files: &[ReleaseFile],
    package: &LockedPackage,
    index: &str,
) -> Result<(String, Vec<ProjectFile>), WarmError> {
    let unusable = |why| WarmError::unusable(&format!("{} in {index}", package.name), why);
    if files.is_empty() {
        return Err(unusable("has a page without files; check the mirror's login".to_owned()));
    }
    let mut error = WarmError::NotInIndex(format!(
        "{} is not in {index}; if it comes from another index, name that one's path at the node with --index",
        package.name
    ));
    for version in package.versions_among(files.iter().map(|listed| &*listed.version)) {
        let rank = version.parse::<Version>().ok();
        let release = || {
            files
                .iter()
                .filter(|listed| listed.version == version || rank.is_some() && listed.rank == rank)
        };
        let offered: Vec<_> =
            release().map(|listed| (&*listed.file.name, listed.file.digest.as_ref())).collect();
        match package.choose(&offered) {
            Err(why) => error = unusable(why),
            Ok(needed) => {
                let chosen: Vec<_> = release()
                    .zip(needed)
                    .filter_map(|(listed, is_needed)| is_needed.then_some(listed))
                    .collect();
                let version = chosen.first().map_or(version, |listed| &listed.version).to_owned();
                return Ok((
                    version,
                    chosen.into_iter().map(|listed| listed.file.clone()).collect(),
                ));
            }
        }
    }
    Err(error)
}

/// Selects a release as pip would, and returns its version and files. This is the `named` version, or else the newest that is not yanked. A
/// pre-release is chosen only if there is no final release.
fn select_release(
    mut files: Vec<ReleaseFile>,
    named: Option<&str>,
) -> Result<(String, Vec<ProjectFile>), String> {
    let is_of = |listed: &ReleaseFile, version: &str, rank: &Option<Version>| {
        listed.version == version || rank.is_some() && listed.rank == *rank
    };
    let offered = files.iter().filter(|listed| !listed.file.is_yanked);
    let newest = offered.max_by_key(|listed| {
        (listed.rank.as_ref().map(|rank| !rank.any_prerelease()), &listed.rank)
    });
    let newest = newest.map(|listed| listed.version.clone());
    let wanted = named.or(newest.as_deref()).ok_or("has no release that is not yanked")?;
    let rank = wanted.parse().ok();
    files.retain(|listed| is_of(listed, wanted, &rank));
    if files.iter().any(|listed| !listed.file.is_yanked) {
        files.retain(|listed| !listed.file.is_yanked);
    }
    let version = files.first().map(|listed| listed.version.clone()).ok_or_else(|| {
        let offer = newest.as_ref().map(|newest| format!("; the newest one is {newest}"));
        format!("is no release in the index{}", offer.unwrap_or_default())
    })?;
    Ok((version, files.into_iter().map(|listed| listed.file).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A `!` marks a yanked file.
    fn chosen(versions: &str, named: Option<&str>) -> Option<(String, usize)> {
        let files = versions.split(' ').map(|text| {
            let version = text.trim_end_matches('!').to_owned();
            let file = ProjectFile { is_yanked: version != text, ..ProjectFile::default() };
            ReleaseFile { rank: version.parse().ok(), version, file }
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
