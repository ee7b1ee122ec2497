//! Normalizes the line endings and byte order marks of lock files.
use std::borrow::Cow;

/// Maximum total size in bytes of a lock file and the files it includes.
pub const MAX_FILE_BYTES: usize = 64 << 20;

pub(super) fn normalize_newlines(text: &str) -> Cow<'_, str> {
    let text = text.trim_start_matches('\u{feff}');
    if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n").into()
    } else {
        text.into()
    }
}

/// The trimmed lines that are neither blank nor comments.
pub(super) fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = lines.map(|line| line.trim_start_matches('\u{feff}').trim());
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}
