//! What the node has parsed from a hub's file lists and descriptions.
use std::sync::Arc;

use http::HeaderValue;
use straightway_mirrors::FileTable;

/// The commit that a document names for a revision, and whether that document is a description rather than a list of branches.
pub(super) type NamedCommit = Option<(String, bool)>;

/// The table of the stored pages of a commit's file list.
#[derive(Debug)]
pub(crate) struct ListTable {
    pub(crate) files: Arc<FileTable>,
    /// The paths of the pages that were read.
    pub(crate) pages: Vec<String>,
    pub(crate) end: ListEnd,
    /// The `ETag` or date of the missing page, if that is stored but malformed. Reading it again would not help.
    pub(super) malformed_version: Option<HeaderValue>,
    /// Whether the hub has answered the first page with 404, as one that serves only files does.
    pub(super) is_not_found: bool,
}

/// Why no further page of a list was read. Only a complete list proves that a file is absent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ListEnd {
    Complete,
    TooLong,
    /// The page at this path was not available.
    Missing(String),
}
