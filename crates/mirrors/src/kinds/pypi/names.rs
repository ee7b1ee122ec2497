//! The names of Python projects and of their files.

/// The suffix appended to an archive's file name to get its metadata file (PEP 658).
pub(super) const METADATA_SUFFIX: &str = ".metadata";
const ARCHIVE_EXTENSIONS: [&str; 7] =
    [".whl", ".tar.gz", ".zip", ".tar.bz2", ".tar.xz", ".tgz", ".egg"];

pub(super) fn is_archive(name: &str) -> bool {
    ARCHIVE_EXTENSIONS.iter().any(|extension| name.ends_with(extension))
}

/// Returns the normalized project names that `file` may belong to. The name of an old source archive can be ambiguous.
pub(super) fn candidate_projects(file: &str) -> Vec<String> {
    let file = file.trim_end_matches(METADATA_SUFFIX);
    let mut dashes = file.match_indices('-').map(|(index, _)| index);
    let is_before_digit =
        |index: &usize| file[index + 1..].starts_with(|first: char| first.is_ascii_digit());
    let name_ends = if !is_archive(file) {
        [None, None]
    } else if matches!(file.rsplit('.').next(), Some("whl" | "egg")) {
        [dashes.next(), None]
    } else {
        // Old source archives may have dashes in the name, as in `a-2to3-1.0`, or in the version, as in `a-1.0-1`.
        [dashes.rfind(is_before_digit), dashes.find(is_before_digit)]
    };
    name_ends.into_iter().filter_map(|end| normalize_name(&file[..end?])).collect()
}

/// Parses an archive's file name into the normalized project name and the version.
pub(crate) fn parse_archive_name(file: &str) -> Option<(String, &str)> {
    let extension = ARCHIVE_EXTENSIONS.into_iter().find(|suffix| file.ends_with(suffix))?;
    let stem = &file[..file.len() - extension.len()];
    let (project, version) = if matches!(extension, ".whl" | ".egg") {
        let mut parts = stem.split('-');
        (parts.next()?, parts.next()?)
    } else {
        let is_version = |dash_index: &usize| {
            stem[dash_index + 1..].starts_with(|character: char| character.is_ascii_digit())
        };
        let dashes =
            || stem.match_indices('-').map(|(dash_index, _)| dash_index).filter(is_version);
        // Prefer the first numeric part that contains a dot. The dot distinguishes a version from part of a name (`a-2to3`) and from a
        // build number.
        let has_dot = |dash_index: &usize| {
            stem[dash_index + 1..].split('-').next().is_some_and(|part| part.contains('.'))
        };
        let dash_index = dashes().find(has_dot).or_else(|| dashes().next_back())?;
        (&stem[..dash_index], &stem[dash_index + 1..])
    };
    Some((normalize_name(project)?, version))
}

pub(crate) fn normalize_name(name: &str) -> Option<String> {
    let words: Vec<_> = name.split(['-', '_', '.']).filter(|word| !word.is_empty()).collect();
    let is_alphanumeric =
        words.iter().all(|word| word.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    (is_alphanumeric && !words.is_empty()).then(|| words.join("-").to_ascii_lowercase())
}
