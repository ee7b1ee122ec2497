//! Parses Hugging Face URL paths. Shared by the mirror's preset and its Xet and Git LFS support.
use crate::digest::is_hex;
use crate::path::is_valid_name;

/// The response header that reports which commit a file belongs to.
pub(crate) const COMMIT_HEADER: &str = "x-repo-commit";
/// The query prefix that pins a download to the commit reported by the preceding `HEAD` response.
pub(crate) const COMMIT_QUERY: &str = "?commit=";
/// The path prefixes of all repository kinds except models, which have no prefix.
const KIND_PREFIXES: [&str; 3] = ["datasets/", "spaces/", "kernels/"];

/// Whether `revision` is a whole commit ID, of a repository with SHA-1 or with SHA-256.
pub fn is_commit(revision: &str) -> bool {
    is_hex(revision, 40) || is_hex(revision, 64)
}

/// Parses `api/KIND/...` into `(owner is optional, remaining segments)`. The owner is optional for models and datasets, because old ones
/// have none.
pub(crate) fn parse_api_path(path: &str) -> Option<(bool, Vec<&str>)> {
    let rest = path.strip_prefix("api/")?;
    let kind = ["models/"].into_iter().chain(KIND_PREFIXES).find(|kind| rest.starts_with(kind))?;
    Some((matches!(kind, "models/" | "datasets/"), rest[kind.len()..].split('/').collect()))
}

/// Splits `path` into `(kind prefix, rest starting at the repository name, is an API path)`. The kind prefix is, for example, `datasets/`,
/// and is empty for models.
pub(crate) fn split_kind(path: &str) -> Option<(&'static str, &str, bool)> {
    let strip_kind = |path| {
        KIND_PREFIXES.into_iter().find_map(|kind| Some((kind, str::strip_prefix(path, kind)?)))
    };
    let Some(rest) = path.strip_prefix("api/") else {
        let (kind, rest) = strip_kind(path).unwrap_or(("", path));
        return Some((kind, rest, false));
    };
    let (kind, rest) = strip_kind(rest).or_else(|| Some(("", rest.strip_prefix("models/")?)))?;
    Some((kind, rest, true))
}

/// Extracts the revision from a download path, `[datasets/][OWNER/]NAME/resolve/REVISION/FILE`.
pub(crate) fn revision_of_file(path: &str) -> Option<&str> {
    let repository = KIND_PREFIXES.iter().find_map(|kind| path.strip_prefix(kind));
    match repository.unwrap_or(path).split('/').collect::<Vec<_>>()[..] {
        [.., ""] => None,
        [first, ..] if !is_valid_name(first) || first.eq_ignore_ascii_case("api") => None,
        [_, _, "resolve", revision, _, ..] | [_, "resolve", revision, _, ..] => Some(revision),
        _ => None,
    }
}

/// Whether `path` is a valid repository name of the form `[datasets/][OWNER/]NAME`.
pub(crate) fn is_repository(path: &str) -> bool {
    let name = KIND_PREFIXES.iter().find_map(|kind| path.strip_prefix(kind)).unwrap_or(path);
    let is_valid_segment =
        |segment: &str| is_valid_name(segment) && !segment.starts_with(['.', '-']);
    match name.split_once('/') {
        Some((owner, name)) => {
            is_valid_segment(owner) && is_valid_segment(name) && !owner.eq_ignore_ascii_case("api")
        }
        None => is_valid_segment(name),
    }
}

/// Pins a file's `path` to `commit` by appending `?commit=COMMIT`. The branch name stays in the path, because the file may be cached only
/// under that path.
pub(crate) fn pin_to_commit(path: &str, commit: Option<&str>) -> String {
    commit.map_or_else(|| path.to_owned(), |commit| format!("{path}{COMMIT_QUERY}{commit}"))
}
