//! Path prefixes, compared with the paths of requests.
use percent_encoding::percent_decode_str;

use crate::config::settings::PathPrefix;
use straightway_proxy::reading;

/// A set of path prefixes for access control.
///
/// The node and its origins may decode a path and resolve its `..` segments in different ways. Access rights must not depend on those
/// differences, so every possible interpretation of a path is checked.
#[derive(Debug, Clone, Default)]
pub(super) struct PathPrefixes {
    prefixes: Vec<PathPrefix>,
    /// Length of the longest prefix in bytes.
    max_len: usize,
}

impl PathPrefixes {
    pub(super) fn new(prefixes: &[PathPrefix]) -> Self {
        let max_len = prefixes.iter().map(|prefix| prefix.as_str().len()).max().unwrap_or(0);
        Self { prefixes: prefixes.to_vec(), max_len }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.prefixes.iter().map(PathPrefix::as_str)
    }

    /// Whether `path` starts with one of the prefixes under at least one way of decoding and normalizing it. `/a` also matches the prefix
    /// `/a/`.
    pub(super) fn may_match(&self, path: &str) -> bool {
        if reading::is_literal(path, self.max_len) {
            return self.match_literal(path.as_bytes(), true);
        }
        path_interpretations(path).any(|path| self.match_literal(&path, true))
    }

    /// Finds each prefix that matches `path` only if case is ignored, and returns `path` rewritten with that prefix's case. With the prefix
    /// `/Org/`, `/org/a` gives `/Org/a`.
    pub(super) fn case_variants(&self, path: &str) -> Vec<String> {
        let folder = format!("{path}/");
        let with_prefix_case = |prefix: &str| {
            let start = folder.get(..prefix.len()).filter(|start| *start != prefix)?;
            let rest = path.get(prefix.len()..).unwrap_or_default();
            start.eq_ignore_ascii_case(prefix).then(|| format!("{prefix}{rest}"))
        };
        self.prefixes.iter().filter_map(|prefix| with_prefix_case(prefix.as_str())).collect()
    }

    /// Whether `path` starts with one of the prefixes under every way of decoding and normalizing it.
    pub(super) fn always_match(&self, path: &str) -> bool {
        self.match_all_interpretations(path, false)
    }

    /// Whether `path` starts with one of the prefixes under every way of decoding and normalizing it. Unlike in [`Self::always_match`],
    /// `/a` also matches the prefix `/a/`.
    pub(super) fn always_match_folder(&self, path: &str) -> bool {
        self.match_all_interpretations(path, true)
    }

    fn match_all_interpretations(&self, path: &str, include_folder: bool) -> bool {
        if reading::is_literal(path, self.max_len) {
            return self.match_literal(path.as_bytes(), include_folder);
        }
        path_interpretations(path).all(|path| self.match_literal(&path, include_folder))
    }

    fn match_literal(&self, path: &[u8], include_folder: bool) -> bool {
        self.prefixes.iter().map(|prefix| prefix.as_str().as_bytes()).any(|prefix| {
            path.starts_with(prefix) || include_folder && prefix.strip_suffix(b"/") == Some(path)
        })
    }
}

/// The percent-decoded path, followed by each way in which an origin may interpret it.
fn path_interpretations(path: &str) -> impl Iterator<Item = Vec<u8>> {
    let decoded_path = std::iter::once_with(|| percent_decode_str(path).collect());
    decoded_path.chain(reading::all(path).map(|interpretation| interpretation.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_can_be_read_in_two_ways_has_the_rights_of_neither() {
        let paths = PathPrefixes::new(&["/a/", "/größe"].map(|text| text.parse().expect("a path")));
        for (path, may_hold, holds) in [
            ("/a/b", true, true),
            ("/a/", true, true),
            ("/a", true, false),
            ("/b/a/", false, false),
            ("/%61/b", true, true),
            ("/gr%C3%B6%C3%9Fe/1", true, true),
            ("/gr", false, false),
            ("/a/../b", true, false),
            ("/b/../a/c", true, false),
            ("/b%2f..%2fa/c", true, false),
            ("//a/c", true, false),
            ("/a/%2e%2e/b", true, false),
            ("/a%2Fb", true, true),
            ("/a/b;c/d", true, true),
            ("/a;c/d", true, false),
            ("*", false, false),
        ] {
            assert_eq!(
                (paths.may_match(path), paths.always_match(path)),
                (may_hold, holds),
                "{path}"
            );
        }
        assert!(paths.always_match_folder("/a") && !paths.always_match_folder("/b"));
        assert!(
            !PathPrefixes::default().may_match("/a/../b")
                && !PathPrefixes::default().always_match("/")
        );
    }
}
