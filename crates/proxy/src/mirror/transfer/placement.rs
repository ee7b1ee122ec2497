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

/// Knows which members have room for each file. Their owners, which are chosen by the key alone, may be too small or too full.
pub trait ImportPlacement: Debug + Send + Sync {
    /// The members that answer and are to hold all of these bytes under a stem. `None`: the stem is left to its owner.
    fn holders(&self, stem: &str, bytes: Range<u64>) -> Option<Vec<Holder>>;
}
