//! The layout of a repository: `GROUP/ARTIFACT/VERSION/ARTIFACT-VERSION…`, with checksum files beside each file.
use crate::checksum::ChecksumAlgorithm;
use crate::path::{below_folders, percent_decode};

/// The name of the list of an artifact's versions.
pub(super) const METADATA: &str = "maven-metadata.xml";

/// The top-level domains that begin most groups, and that are rare in the middle of one.
const COMMON_DOMAINS: [&str; 4] = ["com", "io", "net", "org"];
/// The others that begin groups, besides those of countries.
const OTHER_DOMAINS: [&str; 6] = ["app", "biz", "dev", "edu", "gov", "info"];
/// The top-level domains that are also usual names of a repository's folder.
const FOLDER_DOMAINS: [&str; 3] = ["ci", "dev", "qa"];

/// Splits the path of a checksum file into the path of the file that it describes, and its algorithm.
pub(super) fn split_checksum(path: &str) -> Option<(&str, ChecksumAlgorithm)> {
    let (main_file, extension) = path.rsplit_once('.')?;
    let mut known = ChecksumAlgorithm::EXTENSIONS.into_iter();
    known.find(|(_, other)| *other == extension).map(|(algorithm, _)| (main_file, algorithm))
}

/// If `path` is a checksum or a signature, returns the path of the file that it describes.
pub(super) fn main_file_of(path: &str) -> Option<&str> {
    split_checksum(path).map(|(main_file, _)| main_file).or_else(|| path.strip_suffix(".asc"))
}

/// The part of a path after its last dot.
pub(super) fn extension_of(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

/// Whether the file at `path` only describes a version, as its POM does.
pub(super) fn is_description(path: &str) -> bool {
    matches!(extension_of(path), "pom" | "module" | "asc")
}

pub(super) fn is_snapshot(version: &str) -> bool {
    version.to_ascii_lowercase().ends_with("snapshot")
}

/// Whether the repository chooses the version for a folder with this name.
pub(super) fn is_alias(version: &str) -> bool {
    version.contains('[') || ["latest", "release"].iter().any(|it| it.eq_ignore_ascii_case(version))
}

/// Whether `path` is a file of a fixed release (`GROUP/ARTIFACT/VERSION/ARTIFACT-VERSION…`). False for snapshots and for aliases such as
/// `[RELEASE]`.
pub(super) fn is_released(path: &str) -> bool {
    let path = percent_decode(path).to_ascii_lowercase();
    let mut segments = path.rsplit('/');
    let (Some(name), Some(version)) = (segments.next(), segments.next()) else { return false };
    !version.is_empty()
        && !is_alias(version)
        && !is_snapshot(version)
        && !name.starts_with("maven-metadata")
        && name.contains(&format!("-{version}"))
}

/// Converts an artifact's folder to Maven coordinates, such as `org/example/lib` to `org.example:lib`.
pub(super) fn coordinates(folder: &str) -> Option<String> {
    if folder.split('/').any(str::is_empty) {
        return None;
    }
    let (group, artifact) = folder.rsplit_once('/')?;
    Some(format!("{}:{artifact}", group.replace('/', ".")))
}

/// Returns the coordinates that remain of `name` if its group begins with folders of the origin, as `repository.central.org.acme:app` does.
///
/// A path does not show where its group begins. If it begins with a top-level domain, that is most likely the group, so `com.acme:app` is
/// not taken for `acme:app`.
pub(super) fn names_below_folders(name: &str) -> Vec<String> {
    let first_word = |group| str::split_once(group, '.').map_or("", |(word, _)| word);
    let Some((group, artifact)) = name.split_once(':') else { return Vec::new() };
    let word = first_word(group);
    let groups = below_folders(group, '.').enumerate().filter_map(|(index, rest)| {
        let next_word = first_word(rest);
        let may_be_group = !is_domain(word)
            || COMMON_DOMAINS.contains(&next_word)
            || index == 0 && FOLDER_DOMAINS.contains(&word) && is_domain(next_word);
        may_be_group.then_some(rest)
    });
    groups.map(|group| format!("{group}:{artifact}")).collect()
}

fn is_domain(word: &str) -> bool {
    let is_country = word.len() == 2 && word.bytes().all(|byte| byte.is_ascii_alphabetic());
    is_country || COMMON_DOMAINS.contains(&word) || OTHER_DOMAINS.contains(&word)
}
