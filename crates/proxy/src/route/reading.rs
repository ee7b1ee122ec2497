//! Models the ways in which origin servers may decode and resolve a request path.
//!
//! Servers differ: some decode a path before they divide it at its slashes, some afterwards; some merge slashes, take a backslash for
//! a slash, or drop parameters (`/a;x=1/b`). All resolve dot segments (RFC 3986 §5.2.4). A path is safe to forward only if it
//! means the same to all of them.
use std::borrow::Cow;

use percent_encoding::percent_decode;

/// A path as a server may understand it.
pub struct PathReading {
    /// The decoded and resolved path, which begins with a slash.
    pub path: Vec<u8>,
    /// Whether a `..` segment led above the root at any point.
    pub climbs: bool,
}

const DECODES_FIRST: u8 = 1;
const MERGES_SLASHES: u8 = 2;
const TAKES_BACKSLASHES: u8 = 4;
const DROPS_PARAMETERS: u8 = 8;
const FLAG_COMBINATIONS: u8 = 16;

/// Returns `path` decoded and resolved in each of the ways that servers use. The results may contain duplicates.
pub fn all(path: &str) -> impl Iterator<Item = PathReading> {
    (0..FLAG_COMBINATIONS).map(move |manner| interpret_path(path.as_bytes(), manner))
}

fn interpret_path(path: &[u8], manner: u8) -> PathReading {
    let does = |what| manner & what != 0;
    let decoded: Cow<[u8]> =
        if does(DECODES_FIRST) { percent_decode(path).into() } else { path.into() };
    let path = decoded.strip_prefix(b"/").unwrap_or(&decoded);
    let mut kept: Vec<Cow<[u8]>> = Vec::new();
    let mut climbs = false;
    // Whether the path ends with a slash, or with a dot segment, which means the same.
    let mut is_folder = true;
    for part in path.split(|byte| *byte == b'/' || *byte == b'\\' && does(TAKES_BACKSLASHES)) {
        let part: Cow<[u8]> =
            if does(DECODES_FIRST) { part.into() } else { percent_decode(part).into() };
        let end = part
            .iter()
            .position(|byte| *byte == b';' && does(DROPS_PARAMETERS))
            .unwrap_or(part.len());
        is_folder = matches!(&part[..end], b"" | b"." | b"..");
        match &part[..end] {
            b"." => {}
            b".." => climbs |= kept.pop().is_none(),
            b"" if does(MERGES_SLASHES) => {}
            name => kept.push(name.to_vec().into()),
        }
    }
    let mut path = Vec::with_capacity(path.len() + 2);
    for part in &kept {
        path.push(b'/');
        path.extend_from_slice(part);
    }
    if is_folder && path.last() != Some(&b'/') {
        path.push(b'/');
    }
    PathReading { path, climbs }
}

/// Whether every server would read the first `len` bytes of `path` exactly as written. False if those bytes contain `%`, `\`, `;` or `//`,
/// or if the path has a `.` or `..` segment anywhere. Does not allocate, because it runs for every request.
pub fn is_literal(path: &str, len: usize) -> bool {
    let bytes = path.as_bytes();
    // `dots` counts the dots since the last separator. It is `None` if the segment contains any other character.
    let mut dots = None;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let is_escape = byte == b'%'
            && bytes.get(at + 1..at + 3).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit));
        let plain = percent_decode(&bytes[at..]).next().filter(|_| is_escape);
        let (byte, width) = plain.map_or((byte, 1), |plain| (plain, 3));
        let is_odd =
            width > 1 || matches!(byte, b'%' | b'\\' | b';') || byte == b'/' && dots == Some(0);
        if is_odd && at < len {
            return false;
        }
        dots = match (byte, dots) {
            (b'/' | b'\\' | b';', Some(1 | 2)) => return false,
            (b'/' | b'\\', _) => Some(0),
            (b'.', Some(dots)) => Some(dots + 1),
            _ => None,
        };
        at += width;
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
