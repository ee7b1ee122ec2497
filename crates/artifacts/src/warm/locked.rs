//! Maps a lock file's index URLs to paths on the node, and verifies downloads against the lock file's hashes.
use std::cmp::Reverse;
use std::collections::HashSet;

use straightway_mirrors::{Digest, Hasher};

use super::error::WarmError;
use super::transport::Transport;

/// Hashes a response body, and checks the result against the digests that a lock file allows.
pub(super) struct HashCheck<'a> {
    allowed: &'a [Digest],
    hashers: Vec<Hasher>,
}

impl<'a> HashCheck<'a> {
    /// Creates a check against the `allowed` digests. If `allowed` is empty, every body passes.
    pub(super) fn new(allowed: &'a [Digest]) -> Self {
        let mut algorithms = HashSet::new();
        let distinct = allowed.iter().filter(|digest| algorithms.insert(digest.algorithm()));
        Self { allowed, hashers: distinct.filter_map(|digest| digest.hasher(None)).collect() }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.hashers.iter_mut().for_each(|hasher| hasher.update(bytes));
    }

    pub(super) fn finish(self, path: &str) -> Result<(), WarmError> {
        let is_allowed = self.hashers.iter().any(|hasher| self.allowed.contains(&hasher.actual()));
        let Some(wrong) = self.hashers.first().filter(|_| !is_allowed) else { return Ok(()) };
        let why = format!(
            "has another hash than the lock allows, {}; check that the lock was made with this index",
            wrong.actual()
        );
        Err(WarmError::unusable(path, why))
    }
}

/// Converts an index `url` to a path on this node, or returns `None` if the URL points elsewhere. Also rejects paths containing `%` or
/// `/-/`, the mirror's syntax for other hosts, so that a lock file cannot select a host.
pub(super) fn url_to_node_path(node: &dyn Transport, url: &str) -> Option<String> {
    let path = format!("{}/", node.path_of(&url.parse().ok()?)?.trim_end_matches('/'));
    (!path.contains("/-/") && !path.contains('%')).then_some(path)
}

/// Maps a lock file's package index `urls` to an ordered list of paths to try on the node. If a URL points to another server, all of the
/// node's index paths (`known`) are tried instead. Paths that share more trailing segments with that URL come first.
pub(super) fn index_paths(node: &dyn Transport, urls: &[String], known: &[String]) -> Vec<String> {
    let mut paths = Vec::new();
    for url in urls {
        let mut meant =
            url_to_node_path(node, url).map_or_else(|| known.to_vec(), |path| vec![path]);
        meant.sort_by_key(|path| {
            let [in_url, other] = [url, path].map(|text| text.trim_end_matches('/').rsplit('/'));
            Reverse(in_url.zip(other).take_while(|(in_url, other)| in_url == other).count())
        });
        meant.retain(|path| !paths.contains(path));
        paths.extend(meant);
    }
    paths
}
