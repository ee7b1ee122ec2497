//! Maps a lock file's index URLs to paths on the node, and verifies downloads against the lock file's hashes.
use std::cmp::Reverse;
use std::collections::HashSet;

use straightway_mirrors::{Digest, Hasher};

use super::error::WarmError;
use super::transport::Transport;

/// Hashes a response body, and checks the result against the digests that a lock file allows.
pub(super) struct HashCheck<'a> {
    allowed_digests: &'a [Digest],
    hashers: Vec<Hasher>,
}

impl<'a> HashCheck<'a> {
    /// Creates a check against the `allowed_digests`. If there are none, every body passes.
    pub(super) fn new(allowed_digests: &'a [Digest]) -> Self {
        let mut algorithms = HashSet::new();
        let one_per_algorithm =
            allowed_digests.iter().filter(|digest| algorithms.insert(digest.algorithm()));
        Self {
            allowed_digests,
            hashers: one_per_algorithm.filter_map(|digest| digest.hasher(None)).collect(),
        }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.hashers.iter_mut().for_each(|hasher| hasher.update(bytes));
    }

    pub(super) fn finish(self, path: &str) -> Result<(), WarmError> {
        let is_allowed =
            self.hashers.iter().any(|hasher| self.allowed_digests.contains(&hasher.actual()));
        let Some(failed_hasher) = self.hashers.first().filter(|_| !is_allowed) else {
            return Ok(());
        };
        let reason = format!(
            "has another hash than the lock allows, {}; check that the lock was made with this index",
            failed_hasher.actual()
        );
        Err(WarmError::unusable(path, reason))
    }
}

/// Converts an index `url` to a path on this node, or returns `None` if the URL points elsewhere. Also rejects paths containing `%` or
/// `/-/`, the mirror's syntax for other hosts, so that a lock file cannot select a host.
pub(super) fn url_to_node_path(node: &dyn Transport, url: &str) -> Option<String> {
    let path = format!("{}/", node.path_of(&url.parse().ok()?)?.trim_end_matches('/'));
    (!path.contains("/-/") && !path.contains('%')).then_some(path)
}

/// Maps a lock file's package index `urls` to an ordered list of paths to try on the node. If a URL points to another server, all of the
/// node's index paths (`node_indexes`) are tried instead. Paths that share more trailing segments with that URL come first.
pub(super) fn index_paths(
    node: &dyn Transport,
    urls: &[String],
    node_indexes: &[String],
) -> Vec<String> {
    let mut paths = Vec::new();
    for url in urls {
        let mut candidates =
            url_to_node_path(node, url).map_or_else(|| node_indexes.to_vec(), |path| vec![path]);
        candidates.sort_by_key(|path| {
            let [in_url, in_path] = [url, path].map(|text| text.trim_end_matches('/').rsplit('/'));
            Reverse(in_url.zip(in_path).take_while(|(in_url, in_path)| in_url == in_path).count())
        });
        candidates.retain(|path| !paths.contains(path));
        paths.extend(candidates);
    }
    paths
}
