//! [`ImportPlacement`]: the members on which an import stores a file.
use std::fmt::Debug;
use std::ops::Range;

/// The node that stores a response or a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// This node.
    Local,
    /// The other member with this ID.
    Member(u64),
}

/// Chooses the cluster members that store each imported file, based on free space. A file's default owner is chosen by its key alone, and
/// may be too small or too full.
pub trait ImportPlacement: Debug + Send + Sync {
    /// Returns the reachable members that should each store the whole byte `range` of a file. `stem` is the file's cache key prefix.
    /// `None` means that the file goes to its default owner, the member chosen by the key alone.
    fn holders(&self, stem: &str, range: Range<u64>) -> Option<Vec<Holder>>;
}
