//! [`PathTies`]: which responses of a service must come from one version.

/// How a path depends on others. A *family* is any text that an index and its files have in common, such as the name of their project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathTies {
    /// The families whose files the path describes.
    pub describes: Vec<String>,
    /// The families whose indexes may describe the path.
    pub belongs_to: Vec<String>,
    /// What else the node does with the path.
    pub duty: Option<NodeDuty>,
}

/// What the node does with a path, besides keeping it at the version of its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeDuty {
    /// A new version of the path brings the new versions of its stored [members](crate::Preset::members).
    RenewMembers,
    /// The response is [computed](crate::Preset::checksum) from the index that the client has just got.
    ComputeChecksum,
    /// The response [tells clients](crate::Preset::with_login) whether to log in, which the node decides.
    StateLogin,
}

/// A file that changes together with the index that lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexMember {
    /// The file's path below the mirror's.
    pub path: String,
    /// The path that names this version of the file.
    pub by_hash: String,
}

impl PathTies {
    pub(crate) fn index(family: impl Into<String>) -> Self {
        Self { describes: vec![family.into()], ..Self::default() }
    }

    pub(crate) fn file(family: impl Into<String>) -> Self {
        Self { belongs_to: vec![family.into()], ..Self::default() }
    }
}
