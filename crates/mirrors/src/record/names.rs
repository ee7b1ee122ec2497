//! Validates and percent-encodes the names in an artifact record. Names from a bundle are untrusted.
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::path::percent_decode;

/// Maximum length in bytes of a name, version or path, chosen to fit into a 2 KiB cache key.
const MAX_NAME_BYTES: usize = 1024;
const SEGMENT_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const PATH_ENCODE_SET: &AsciiSet = &SEGMENT_ENCODE_SET.remove(b'/');

/// Percent-encodes a file name for a URL path, leaving slashes unchanged.
pub fn encoded_path(name: &str) -> String {
    utf8_percent_encode(name, PATH_ENCODE_SET).to_string()
}

/// Percent-encodes a string as a single path segment.
pub(crate) fn encode_segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT_ENCODE_SET).to_string()
}

/// Whether `folder` is empty or a safe relative path that ends with a slash. The prefix `-/` is rejected, because it would select a host
/// other than the mirror's origin.
pub(crate) fn is_safe_folder(folder: &str) -> bool {
    let is_safe_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+%~".contains(&byte);
    folder.is_empty()
        || folder.bytes().all(is_safe_byte)
            && percent_decode(folder).strip_suffix('/').is_some_and(is_safe_path)
            && !percent_decode(folder).starts_with("-/")
}

/// Whether `path` is a valid percent-encoded relative path that cannot escape the mirror's path.
pub(crate) fn is_safe_relative_path(path: &str) -> bool {
    let is_safe_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+%~:@!=,".contains(&byte);
    path.bytes().all(is_safe_byte) && is_safe_path(&percent_decode(path))
}

/// Whether the percent-decoded `path` is a safe relative path: not too long, and without control characters or empty, `.` or `..` segments.
pub fn is_safe_path(path: &str) -> bool {
    path.len() <= MAX_NAME_BYTES
        && !path.contains(char::is_control)
        && path.split('/').all(|segment| !segment.is_empty())
        && path.split(['/', '\\', ';']).all(|segment| !matches!(segment, "." | ".."))
}

/// Whether `text` starts with an ASCII letter or digit, and contains only letters, digits and characters from `allowed_symbols`.
pub(crate) fn is_word(text: &str, allowed_symbols: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|character| {
            character.is_ascii_alphanumeric() || allowed_symbols.contains(character)
        })
}

pub(crate) fn is_package_tag(tag: &str) -> bool {
    is_word(tag.strip_prefix('_').unwrap_or(tag), "._-")
}

pub(crate) fn is_lower_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
