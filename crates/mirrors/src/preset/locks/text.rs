//! The text of lock files: line endings, byte order marks, comments, and stray text such as merge conflict markers.
use std::borrow::Cow;
use std::path::Path;

/// Maximum total size in bytes of a lock file and the files it includes.
pub const MAX_FILE_BYTES: usize = 64 << 20;

pub(crate) fn normalize_newlines(text: &str) -> Cow<'_, str> {
    let text = text.trim_start_matches('\u{feff}');
    if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n").into()
    } else {
        text.into()
    }
}

/// The trimmed lines that are neither blank nor comments.
pub(crate) fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = lines.map(|line| line.trim_start_matches('\u{feff}').trim());
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Whether a line of `text`, which is no JSON, assigns a value to `key` with `separator`.
pub(crate) fn has_key(text: &str, key: &str, separator: char) -> bool {
    text.contains(key)
        && !is_json(text)
        && content_lines(text).any(|line| assigns_key(line, key, separator))
}

/// Whether `text` assigns a value to `key` before the first table of TOML.
pub(crate) fn has_key_before_tables(text: &str, key: &str) -> bool {
    let mut head = content_lines(text).take_while(|line| !line.starts_with('['));
    text.contains(key) && !is_json(text) && head.any(|line| assigns_key(line, key, '='))
}

/// Whether `line` assigns a value to `key` with `separator`, as in `version = 1`. False for the requirement `version==1`.
fn assigns_key(line: &str, key: &str, separator: char) -> bool {
    let rest = line.trim_start_matches(['"', '\'']).strip_prefix(key);
    let value = rest
        .and_then(|rest| rest.trim_start_matches(['"', '\'']).trim_start().strip_prefix(separator));
    value.is_some_and(|value| !value.starts_with('='))
}

/// Whether `text` starts with a JSON object, ignoring leading comments.
pub(crate) fn is_json(text: &str) -> bool {
    let mut lines = content_lines(text);
    lines
        .find(|line| !is_comment(line) && !line.starts_with('*'))
        .is_some_and(|line| line.starts_with('{'))
}

/// Formats the error message for a lock file that failed to parse.
pub(crate) fn format_parse_error(path: &Path, text: &str, parser_error: String) -> String {
    format!("{}: {}", path.display(), diagnose_stray_text(text).unwrap_or(parser_error))
}

/// Looks for terminal colour codes, Markdown fences or merge conflict markers in a file that failed to parse. Returns a message about the
/// first match, which is more helpful than the parser's error.
fn diagnose_stray_text(text: &str) -> Option<String> {
    let is_json = is_json(text);
    (1_usize..).zip(text.lines().map(str::trim_start)).find_map(|(line_number, line)| {
        let message = if line.contains('\u{1b}') {
            "it has a terminal's colour codes; write the file again with NO_COLOR=1"
        } else if line.starts_with("```") || line.starts_with("~~~") {
            "it is a Markdown fence; take out the fences and any text around them"
        } else if line.starts_with("<<<<<<<") {
            "it begins a merge conflict; resolve that, or make the lock again"
        } else if is_json && is_comment(line) && text.contains("\"lockfileVersion\"") {
            "it is a comment, which JSON does not allow; take it out"
        } else {
            return None;
        };
        Some(format!("line {line_number}: {message}"))
    })
}

fn is_comment(line: &str) -> bool {
    line.starts_with("//") || line.starts_with("/*")
}
