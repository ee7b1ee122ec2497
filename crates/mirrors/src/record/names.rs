//! Checks and spellings of the names in a record. A bundle may have any text there.
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::preset::decoded;

/// Longest name, version or path. A key of the cache has 2 KiB.
const MAX_NAME_BYTES: usize = 1024;
const IN_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const IN_PATH: &AsciiSet = &IN_SEGMENT.remove(b'/');

/// The name of a file as a part of a path. Its slashes stay.
pub fn encoded_path(name: &str) -> String {
    utf8_percent_encode(name, IN_PATH).to_string()
}

/// A text as one segment of a path.
pub(super) fn segment(text: &str) -> String {
    utf8_percent_encode(text, IN_SEGMENT).to_string()
}

/// Whether this is a folder at the origin itself.
pub(super) fn is_folder(folder: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+%~".contains(&byte);
    folder.is_empty()
        || folder.bytes().all(is_plain)
            && decoded(folder).strip_suffix('/').is_some_and(is_path)
            && !decoded(folder).starts_with("-/")
}

/// Whether this is a percent-encoded path that stays below the mirror's.
pub(crate) fn is_target(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+%~:@!=,".contains(&byte);
    path.bytes().all(is_plain) && is_path(&decoded(path))
}

/// Whether a decoded path stays below the folder that it is appended to.
pub fn is_path(path: &str) -> bool {
    path.len() <= MAX_NAME_BYTES
        && !path.contains(char::is_control)
        && path.split('/').all(|segment| !segment.is_empty())
        && path.split(['/', '\\', ';']).all(|segment| !matches!(segment, "." | ".."))
}

/// Whether a text begins with a letter or a digit, and has nothing else but these signs.
pub(super) fn is_word(text: &str, signs: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || signs.contains(character))
}

pub(super) fn is_package_tag(tag: &str) -> bool {
    is_word(tag.strip_prefix('_').unwrap_or(tag), "._-")
}

pub(crate) fn is_lower_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
