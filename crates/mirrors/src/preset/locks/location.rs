//! [`IndexLocation`]: a node's answer about an index that a lock file names.
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Where a node serves an index. All paths end with a slash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct IndexLocation {
    /// The index's path at the node, or `None` if the node does not know the index.
    pub path: Option<String>,
    /// The path of the route that serves it.
    pub route_path: Option<String>,
    /// Whether only the URL's path fits, as in a lock that was made at another site.
    pub is_guess: bool,
    /// Whether the path belongs to a mirror, and not to a plain route.
    pub is_mirror: bool,
    /// Whether all members can keep the versions of this kind.
    pub takes_records: bool,
    /// The host pattern of the route that has the index, if the command does not reach that route.
    pub other_host: Option<String>,
    /// The paths to search in place of an unknown index at an offline site, which can neither tell a name nor fetch a namesake.
    pub offline_paths: Vec<String>,
    /// The names of the mirrors that store the index's packages. Mirrors with the same origins share them.
    #[serde(skip)]
    pub mirrors: Vec<Arc<str>>,
    /// Whether the index belongs to the main mirror of its kind.
    #[serde(skip)]
    pub is_main: bool,
}
