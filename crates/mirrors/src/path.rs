//! The parts of a percent-encoded path.
use percent_encoding::percent_decode_str;

/// Returns `path` with exactly one trailing slash.
pub(crate) fn with_trailing_slash(path: &str) -> String {
    format!("{}/", path.trim_end_matches('/'))
}

/// The last segment of a path.
pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns `path` up to and including its last slash.
pub(crate) fn parent(path: &str) -> &str {
    &path[..path.len() - file_name(path).len()]
}

/// Percent-decodes a string.
pub(crate) fn percent_decode(text: &str) -> std::borrow::Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

/// Whether `text` is a valid owner or repository name. Percent-encoding is rejected, because it could disguise an API endpoint.
pub(crate) fn is_valid_name(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// How many folders of an origin may lie above a repository. The deepest known layouts have five.
pub(crate) const MAX_FOLDERS: usize = 8;

/// Returns what remains of `name` without its first part, without its first two parts, and so on, up to [`MAX_FOLDERS`].
pub(crate) fn below_folders(name: &str, separator: char) -> impl Iterator<Item = &str> {
    name.match_indices(separator).take(MAX_FOLDERS).map(|(end, _)| &name[end + 1..])
}
