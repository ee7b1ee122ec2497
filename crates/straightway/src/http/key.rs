//! From a request's target to an object's key.
//!
//! The key is the path after its first slash, percent-decoded. A query is part of the key: `?query` is appended without decoding.
//! So `/a%3Fb` and `/a?b` name the same object. Nothing else is normalised.
use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use thiserror::Error;

use crate::objects::names::is_object_key;

/// Maximum key length in bytes, after percent-decoding.
pub const MAX_KEY_BYTES: usize = 2048;

/// The reason why a request path is not a valid object key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The path is only `/`, so the key would be empty.
    #[error("the path holds no key; put one after the slash")]
    Empty,
    /// The key is over [`MAX_KEY_BYTES`].
    #[error("the key has {len} bytes, over the limit of {MAX_KEY_BYTES}; use a shorter one")]
    TooLong {
        /// The key's length in bytes.
        len: usize,
    },
    /// The key holds a zero byte.
    #[error("the key holds a NUL byte; leave it out")]
    Nul,
    /// The key begins with U+0001, a prefix reserved for the internal keys of cluster objects.
    #[error("the key begins with U+0001, which is reserved; leave it out")]
    Reserved,
    /// A `%` is not followed by two hex digits.
    #[error("the path holds a '%' without two hex digits; write %25 for a percent sign")]
    Escape,
    /// The decoded bytes are not UTF-8.
    #[error("the decoded key is not UTF-8; percent-encode the UTF-8 form of the key")]
    NotUtf8,
}

/// Converts a request's path and query into an object key. Borrows from `path` if there is no query and nothing to percent-decode.
///
/// ```
/// use straightway::http::key::{from_target, KeyError};
/// assert_eq!(from_target("/a%20b", None).as_deref(), Ok("a b"));
/// assert_eq!(from_target("/a", Some("v=%201")).as_deref(), Ok("a?v=%201"));
/// assert_eq!(from_target("/", None), Err(KeyError::Empty));
/// ```
pub fn from_target<'a>(path: &'a str, query: Option<&str>) -> Result<Cow<'a, str>, KeyError> {
    let encoded = path.strip_prefix('/').unwrap_or(path);
    let mut key =
        if encoded.as_bytes().contains(&b'%') { decode(encoded)? } else { Cow::Borrowed(encoded) };
    if let Some(query) = query {
        let key = key.to_mut();
        key.push('?');
        key.push_str(query);
    }
    match key.len() {
        0 => Err(KeyError::Empty),
        len if len > MAX_KEY_BYTES => Err(KeyError::TooLong { len }),
        _ if key.as_bytes().contains(&0) => Err(KeyError::Nul),
        _ if is_object_key(&key) => Err(KeyError::Reserved),
        _ => Ok(key),
    }
}

/// Normalizes `key` by resolving dot segments (RFC 3986 §5.2.4) and merging repeated slashes. The result is tried when `key` itself has no
/// object. Returns `None` if `key` is already normalized, or if the result has an empty path or is a reserved key.
pub(crate) fn normalize(key: &str) -> Option<String> {
    resolve_dot_segments(key).filter(|normalized| {
        !normalized.is_empty() && !normalized.starts_with('?') && !is_object_key(normalized)
    })
}

/// Resolves dot segments and merges repeated slashes. Returns an empty string for the root, and `None` if the path is already normalized.
fn resolve_dot_segments(key: &str) -> Option<String> {
    let (path, query) = key.find('?').map_or((key, ""), |index| key.split_at(index));
    let last_index = path.split('/').count() - 1;
    let is_resolved = path.split('/').enumerate().all(|(index, segment)| match segment {
        // An empty segment is allowed only at the end, where it stands for a trailing slash.
        "" => index == last_index,
        "." | ".." => false,
        _ => true,
    });
    if is_resolved {
        return None;
    }
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    let is_folder = matches!(path.rsplit('/').next(), Some("" | "." | ".."));
    let slash = if is_folder && !segments.is_empty() { "/" } else { "" };
    Some(format!("{}{slash}{query}", segments.join("/")))
}

/// Normalizes a key prefix by resolving dot segments and merging repeated slashes. The text after the last slash may be an incomplete
/// segment, so it is left unchanged. Returns `None` if nothing changes, or if the result is empty or reserved.
pub(crate) fn normalize_prefix(prefix: &str) -> Option<String> {
    let (folder, rest) = prefix.split_at(prefix.rfind('/')? + 1);
    Some(resolve_dot_segments(folder)? + rest)
        .filter(|normalized| !normalized.is_empty() && !is_object_key(normalized))
}

fn decode(encoded: &str) -> Result<Cow<'_, str>, KeyError> {
    let bytes = encoded.as_bytes();
    let is_valid_escape = |index: usize| {
        bytes.get(index + 1..index + 3).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit))
    };
    if !bytes
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'%')
        .all(|(index, _)| is_valid_escape(index))
    {
        return Err(KeyError::Escape);
    }
    percent_decode_str(encoded).decode_utf8().map_err(|_| KeyError::NotUtf8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_keys_are_distinguished() {
        assert_eq!(from_target("/%00", None), Err(KeyError::Nul));
        assert_eq!(from_target("/%010a", None), Err(KeyError::Reserved));
        assert_eq!(from_target("/%", None), Err(KeyError::Escape));
        assert_eq!(from_target("/%2", None), Err(KeyError::Escape));
        assert_eq!(from_target("/%+1", None), Err(KeyError::Escape));
        assert_eq!(from_target("/%ff", None), Err(KeyError::NotUtf8));
        let long = format!("/{}", "k".repeat(MAX_KEY_BYTES + 1));
        assert_eq!(from_target(&long, None), Err(KeyError::TooLong { len: MAX_KEY_BYTES + 1 }));
        assert!(from_target(&long[..=MAX_KEY_BYTES], None).is_ok());
    }

    #[test]
    fn slashes_dots_and_queries_stay_as_they_are() {
        assert_eq!(from_target("//a/../b/", None).as_deref(), Ok("/a/../b/"));
        assert_eq!(from_target("/a%3Fb", None), from_target("/a", Some("b")));
        assert_eq!(from_target("/", Some("q")).as_deref(), Ok("?q"));
        assert_eq!(from_target("/%E2%82%AC", None).as_deref(), Ok("€"));
    }

    #[test]
    fn another_key_is_meant_only_where_a_path_can_be_resolved() {
        for (key, expected) in [
            ("/c/1", Some("c/1")),
            ("apt/./Release", Some("apt/Release")),
            ("a//b/../c?x=/../y", Some("a/c?x=/../y")),
            ("../../a/", Some("a/")),
            ("a/b/..", Some("a/")),
            ("a/b//", Some("a/b/")),
            ("a/b", None),
            ("a/b/", None),
            ("a/.b/..c", None),
            ("a?b//c", None),
            ("/", None),
            ("a/..", None),
            ("/\u{1}0", None),
        ] {
            assert_eq!(normalize(key).as_deref(), expected, "{key}");
            assert_eq!(expected.and_then(normalize), None, "{key}");
        }
    }

    #[test]
    fn the_end_of_a_prefix_is_not_resolved() {
        for (prefix, expected) in [
            ("/c/", Some("c/")),
            ("/c", Some("c")),
            ("./c", Some("c")),
            ("a/../c", Some("c")),
            ("a/./..", Some("a/..")),
            ("c/", None),
            ("c", None),
            ("/\u{1}0", None),
            // Purging everything must be requested explicitly.
            ("/", None),
            ("a/../", None),
        ] {
            assert_eq!(normalize_prefix(prefix).as_deref(), expected, "{prefix}");
        }
    }

    #[test]
    fn a_plain_path_is_not_copied() {
        assert!(matches!(from_target("/plain/key", None), Ok(Cow::Borrowed("plain/key"))));
    }
}
