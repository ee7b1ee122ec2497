//! [`FileListing`]: a requested file's entry in the package index that the client has received.
use serde::{Deserialize, Serialize};

/// A file's entry in the package index that the client has received. Used to decide whether a cached response matches that index version.
/// Members pass it to each other as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FileListing {
    /// A cached response counts as older than the index if it was requested before this time, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// The file's digest in the index.
    pub(crate) digest: Option<String>,
    pub(crate) rule: LifetimeRule,
    /// The package index page to read again before the file is fetched. `None` if that is unnecessary.
    pub(crate) index: Option<IndexPage>,
    /// A stable ID that replaces a signed link's query in the cache key. Set only if the index contains exactly the requested link,
    /// including its query.
    pub(crate) link_id: Option<String>,
}

/// Whether a stored response's normal freshness lifetime applies, or is overridden.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LifetimeRule {
    #[default]
    Fresh,
    /// Serve even a stale response if its digest matches the index, because the client has only just received that index.
    Listed,
    /// Serve even a stale response. Used when the node rereads the index version that a client has received.
    Stored,
    /// Treat the response as stale if it was requested before this time, in Unix milliseconds.
    Since(u64),
}

/// The path and `Accept` header with which a client requested a package index.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct IndexPage {
    /// The index's path at this node.
    pub(crate) target: String,
    /// The index's normalized path, relative to the mirror's route.
    pub(crate) path: String,
    pub(crate) accept: String,
}
