//! [`FileListing`]: what the index that a client has got says about the file that it asks for.
use serde::{Deserialize, Serialize};

/// An index's statement about a file. Decides which stored response is of the client's version. Members of a cluster
/// send it along as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FileListing {
    /// Responses that were requested before this time are older than the index. In milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    /// The file's digest in the index.
    pub(crate) digest: Option<String>,
    pub(crate) rule: LifetimeRule,
    /// The index, if it is worth reading again before the file is fetched.
    pub(crate) index: Option<IndexPage>,
    /// Set if the index has the very link that the client asks for, with its query. It takes the place of that query in the key.
    pub(crate) link_id: Option<String>,
}

/// How the lifetime of a stored response counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LifetimeRule {
    #[default]
    Fresh,
    /// The lifetime is ignored if the response has the digest, because the client has only just got the index.
    Listed,
    /// The lifetime is ignored, because the node reads the version that a client has received.
    Stored,
    /// The lifetime is over if the response was requested before this time.
    Since(u64),
}

/// How a client has asked for an index.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct IndexPage {
    /// The index's path at this node.
    pub(crate) target: String,
    /// The index's path as the preset knows it.
    pub(crate) path: String,
    pub(crate) accept: String,
}
