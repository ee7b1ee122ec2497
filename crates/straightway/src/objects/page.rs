//! A list of objects, page by page.
use serde::Serialize;

pub(crate) use straightway_artifacts::stored::MissingMember;
use straightway_cache::ObjectMeta;

/// One page of a listing of stored objects.
#[derive(Debug)]
pub(crate) struct ObjectPage {
    /// The metadata of the objects on this page.
    pub(crate) objects: Vec<ObjectMeta>,
    /// The cursor of the next page, or `None` on the last page.
    pub(crate) cursor: Option<PageCursor>,
    /// The cluster members that did not respond, so their cached responses are missing from the page.
    pub(crate) missing_members: Vec<MissingMember>,
}

/// A pagination cursor. The client receives it as JSON, and sends it back to request the next page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum PageCursor {
    /// A position in the cache's index, on a standalone node.
    Place(u64),
    /// The key after which the page begins, in a cluster.
    Key(String),
}
