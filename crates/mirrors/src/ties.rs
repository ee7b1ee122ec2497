//! [`IndexRelations`]: relates indexes to the files that they list, so that their cached responses stay consistent.

/// Links an index document to the files that it lists. Both declare the same *family*, an arbitrary group name such as the project name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexRelations {
    /// If the path is an index: the names of the file groups ("families") that it lists.
    pub describes: Vec<String>,
    /// The names of the file groups ("families") that the path belongs to. An index of such a group may list the path.
    pub belongs_to: Vec<String>,
    /// Extra processing that the node performs for the path.
    pub duty: Option<PathAction>,
}

/// Extra processing for a path, beyond keeping the cached response consistent with its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathAction {
    /// The path is an index whose [listed files](crate::Preset::members) change along with it, as APT's `Packages` files do with
    /// `InRelease`. When the index changes, the node refreshes its cached copies of those files. *Members* means these files, not the nodes
    /// of a cluster.
    RefreshIndexedFiles,
    /// The path is the checksum file of an index document. The node [computes](crate::Preset::checksum) the checksum from the version of
    /// the index that the client received, so that the two match.
    ComputeChecksum,
    /// The node [rewrites the response](crate::Preset::with_login) to tell clients whether they must authenticate, as with Cargo's
    /// `auth-required`.
    AdvertiseAuth,
}

/// A file that changes together with the index that lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexedFile {
    /// The file's path relative to the mirror.
    pub path: String,
    /// The content-addressed path of this version of the file.
    pub by_hash: String,
}

impl IndexRelations {
    pub(crate) fn index(family: impl Into<String>) -> Self {
        Self { describes: vec![family.into()], ..Self::default() }
    }

    pub(crate) fn file(family: impl Into<String>) -> Self {
        Self { belongs_to: vec![family.into()], ..Self::default() }
    }
}
