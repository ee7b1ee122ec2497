//! Models the ways in which origin servers may decode and resolve a request path.
//!
//! Servers differ: some decode a path before they divide it at its slashes, some afterwards; some merge slashes, take a backslash for
//! a slash, or drop parameters (`/a;x=1/b`). All resolve dot segments (RFC 3986 §5.2.4). A path is safe to forward only if it
//! means the same to all of them.
use std::borrow::Cow;

use percent_encoding::percent_decode;

/// A path as a server may understand it.
pub struct PathInterpretation {
    /// The decoded and resolved path, which begins with a slash.
    pub path: Vec<u8>,
    /// Whether a `..` segment led above the root at any point.
    pub climbs: bool,
}

const DECODES_FIRST: u8 = 1;
const MERGES_SLASHES: u8 = 2;
const BACKSLASH_IS_SEPARATOR: u8 = 4;
const DROPS_PARAMETERS: u8 = 8;
const FLAG_COMBINATIONS: u8 = 16;

/// Returns `path` decoded and resolved in each of the ways that servers use. The results may contain duplicates.
pub fn all(path: &str) -> impl Iterator<Item = PathInterpretation> {
    (0..FLAG_COMBINATIONS).map(move |flags| interpret_path(path.as_bytes(), flags))
}

fn interpret_path(path: &[u8], flags: u8) -> PathInterpretation {
    let has_flag = |flag| flags & flag != 0;
    let decoded: Cow<[u8]> =
        if has_flag(DECODES_FIRST) { percent_decode(path).into() } else { path.into() };
    let path = decoded.strip_prefix(b"/").unwrap_or(&decoded);
    let mut segments: Vec<Cow<[u8]>> = Vec::new();
    let mut escapes_root = false;
    // Whether the path ends with a slash, or with a dot segment, which means the same.
    let mut is_folder = true;
    for segment in
        path.split(|byte| *byte == b'/' || *byte == b'\\' && has_flag(BACKSLASH_IS_SEPARATOR))
    {
        let segment: Cow<[u8]> =
            if has_flag(DECODES_FIRST) { segment.into() } else { percent_decode(segment).into() };
        let end = segment
            .iter()
            .position(|byte| *byte == b';' && has_flag(DROPS_PARAMETERS))
            .unwrap_or(segment.len());
        is_folder = matches!(&segment[..end], b"" | b"." | b"..");
        match &segment[..end] {
            b"." => {}
            b".." => escapes_root |= segments.pop().is_none(),
            b"" if has_flag(MERGES_SLASHES) => {}
            name => segments.push(name.to_vec().into()),
        }
    }
    let mut path = Vec::with_capacity(path.len() + 2);
    for segment in &segments {
        path.push(b'/');
        path.extend_from_slice(segment);
    }
    if is_folder && path.last() != Some(&b'/') {
        path.push(b'/');
    }
    PathInterpretation { path, climbs: escapes_root }
}

/// Whether every server would read the first `prefix_len` bytes of `path` exactly as written. False if those bytes contain `%`, `\`, `;` or
/// `//`, or if the path has a `.` or `..` segment anywhere. Does not allocate, because it runs for every request.
pub fn is_literal(path: &str, prefix_len: usize) -> bool {
    let bytes = path.as_bytes();
    // `dots` counts the dots since the last separator. It is `None` if the segment contains any other character.
    let mut dots = None;
    let mut offset = 0;
    while let Some(&byte) = bytes.get(offset) {
        let is_escape = byte == b'%'
            && bytes
                .get(offset + 1..offset + 3)
                .is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit));
        let decoded = if is_escape { percent_decode(&bytes[offset..]).next() } else { None };
        let (byte, width) = decoded.map_or((byte, 1), |decoded| (decoded, 3));
        let is_ambiguous =
            width > 1 || matches!(byte, b'%' | b'\\' | b';') || byte == b'/' && dots == Some(0);
        if is_ambiguous && offset < prefix_len {
            return false;
        }
        dots = match (byte, dots) {
            (b'/' | b'\\' | b';', Some(1 | 2)) => return false,
            (b'/' | b'\\', _) => Some(0),
            (b'.', Some(dots)) => Some(dots + 1),
            _ => None,
        };
        offset += width;
    }
    !matches!(dots, Some(1 | 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(path: &str) -> Vec<String> {
        let mut all: Vec<_> =
            all(path).map(|read| String::from_utf8_lossy(&read.path).into_owned()).collect();
        all.sort();
        all.dedup();
        all
    }

    #[test]
    fn servers_read_some_paths_differently() {
        for (path, expected) in [
            ("/", &["/"][..]),
            ("/a/b", &["/a/b"]),
            ("/a/b/", &["/a/b/"]),
            ("/a/./b/../c/.", &["/a/c/"]),
            ("/../a/..", &["/"]),
            ("/%61%2e/%2E/b", &["/a./b"]),
            ("/a//../b", &["/a/b", "/b"]),
            ("/a/b%2F..", &["/a/", "/a/b/.."]),
            ("/a\\..", &["/", "/a\\.."]),
            ("/a/..;x/b", &["/a/..;x/b", "/b"]),
            ("/%zz%", &["/%zz%"]),
        ] {
            assert_eq!(readings(path), expected, "{path}");
        }
    }

    #[test]
    fn a_path_is_literal_if_all_readings_begin_as_it_does() {
        for (path, len) in [
            ("/", 5),
            ("/pool/a.b/..c/.d", 99),
            ("/pool/%2b%2F//x;y\\z", 6),
            ("*", 9),
            ("/100%25", 4),
        ] {
            assert!(is_literal(path, len), "{path}");
        }
        for path in
            ["/a/.", "/a/..", "/a/../b", "/a/%2e/b", "/a%2f.%2e", "/a\\..\\b", "/a/..;/b", "/.;a"]
        {
            assert!(!is_literal(path, 0), "{path}");
        }
        for path in ["/%61", "//a", "/;a", "/a%", "/a\\"] {
            assert!(!is_literal(path, 9), "{path}");
        }
    }
}
