//! How npm spells the names of packages, their versions, their forms and the paths of their tarballs.
use semver::{BuildMetadata, Version};

use crate::digest::is_hex;
use crate::path::file_name;

/// Returns the package name (`NAME` or `@SCOPE/NAME`) at the start of a percent-decoded path.
pub(super) fn package_of(path: &str) -> &str {
    let mut slashes = path.match_indices('/');
    slashes.nth(usize::from(path.starts_with('@'))).map_or(path, |(end, _)| &path[..end])
}

/// Whether this is `NAME` or `@SCOPE/NAME`.
pub(crate) fn is_package(name: &str) -> bool {
    let is_valid_part = |part: &str| !part.is_empty() && !part.contains(['/', '@']);
    match name.strip_prefix('@') {
        Some(scoped) => scoped.split_once('/').is_some_and(|(scope, name)| {
            is_valid_part(scope) && is_valid_part(name) && !matches!(name, "." | "..")
        }),
        None => is_valid_part(name) && name != "-" && !name.starts_with(['_', '.']),
    }
}

/// The usual file name of a version's tarball.
pub(crate) fn tarball_name(package: &str, version: &str) -> String {
    format!("{}-{version}.tgz", file_name(package))
}

/// Whether `path` is a GitHub Packages tarball path, `download/@SCOPE/NAME/VERSION/HASH`.
pub(super) fn is_named_by_hash(path: &str) -> bool {
    matches!(path.split('/').collect::<Vec<_>>()[..],
        ["download", scope, _, _, hash] if scope.starts_with('@') && (is_hex(hash, 40) || is_hex(hash, 64)))
}

/// Parses a tarball path, `…/[@SCOPE/]NAME/-/NAME-VERSION.tgz`, into the package name and version.
pub(crate) fn parse_tarball_path(path: &str) -> Option<(String, String)> {
    let (package_path, file) = path.rsplit_once("/-/")?;
    let mut segments = package_path.rsplit('/');
    let unscoped_name = segments.next()?;
    let version =
        file_name(file).strip_suffix(".tgz")?.strip_prefix(unscoped_name)?.strip_prefix('-')?;
    let name = match segments.next() {
        Some(scope) if scope.starts_with('@') => format!("{scope}/{unscoped_name}"),
        _ => unscoped_name.to_owned(),
    };
    // Allow only safe characters, because the name and version are used to build request paths.
    let is_safe_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"@/-_.+~!*'()".contains(&byte);
    (version.starts_with(|first: char| first.is_ascii_digit())
        && name.bytes().chain(version.bytes()).all(is_safe_byte))
    .then(|| (name, version.to_owned()))
}

/// Parses the tarball paths of other registries, `…/[@SCOPE/]NAME/…/NAME-VERSION.tgz` and `…/[@SCOPE/]NAME/VERSION.tgz`, into the package
/// name and version.
pub(super) fn parse_unusual_tarball_path(path: &str) -> Option<(String, &str)> {
    let (folder, stem) = path.strip_suffix(".tgz")?.rsplit_once('/')?;
    let folders: Vec<_> = folder.split('/').collect();
    let after_names = folders
        .iter()
        .enumerate()
        .rev()
        .filter_map(|(index, name)| Some((index, stem.strip_prefix(name)?.strip_prefix('-')?)));
    let (index, version) = after_names
        .chain([(folders.len() - 1, stem)])
        .find(|(_, version)| version.starts_with(|first: char| first.is_ascii_digit()))?;
    let has_scope = folders[..index].last().is_some_and(|scope| scope.starts_with('@'));
    Some((folders[index - usize::from(has_scope)..=index].join("/"), version))
}

/// Whether an `Accept` or `Content-Type` value names the abbreviated form of npm's package document, which has no dates.
pub(super) fn is_abbreviated(media_types: &str) -> bool {
    media_types.contains("application/vnd.npm.install-v1+json")
}

/// Returns a sort key in SemVer order. Invalid versions sort first, ordered by their numeric parts.
pub(super) fn version_sort_key(version: &str) -> impl Ord + use<> {
    match Version::parse(version) {
        Ok(parsed) => (Some(Version { build: BuildMetadata::EMPTY, ..parsed }), Vec::<u64>::new()),
        Err(_) => {
            (None, version.split(['.', '-', '+']).filter_map(|part| part.parse().ok()).collect())
        }
    }
}
