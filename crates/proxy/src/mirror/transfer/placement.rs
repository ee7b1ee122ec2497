//! [`ImportPlacement`]: the members on which an import stores a file.
use std::fmt::Debug;
use std::ops::Range;

/// The node that stores a response or a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// This node.
    Here,
    /// The other member with this ID.
    Member(u64),
}

/// Chooses the cluster members that store each imported file, based on free space. A file's default owner is chosen by its key alone, and
/// may be too small or too full.
pub trait ImportPlacement: Debug + Send + Sync {
    /// Returns the reachable members that should store the whole range `bytes` of the file with the key prefix `stem`. `None` means that
    /// the key's default owner stores the file.
    fn holders(&self, stem: &str, bytes: Range<u64>) -> Option<Vec<Holder>>;
}
