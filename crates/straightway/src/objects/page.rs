//! A list of objects, page by page.
use serde::Serialize;

pub(crate) use straightway_artifacts::inventory::MissingMember;
use straightway_cache::ObjectMeta;

/// One page of a list.
#[derive(Debug)]
pub(crate) struct ObjectPage {
    /// The descriptions of the objects.
    pub(crate) objects: Vec<ObjectMeta>,
    /// The cursor of the next page, or `None` on the last page.
    pub(crate) cursor: Option<PageCursor>,
    /// The members whose responses are left out.
    pub(crate) missing: Vec<MissingMember>,
}

/// The start of a page. The client gets it as JSON, and sends it back with the next request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum PageCursor {
    /// A place in the index of the cache.
    Place(u64),
    /// The key after which the page begins, in a cluster.
    Key(String),
}
