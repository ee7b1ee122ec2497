//! The path of a search for a free slot.

/// The buckets visited by a breadth-first search for a free slot. Reused between searches, so that inserts do not allocate.
#[derive(Debug, Default)]
pub(super) struct SlotSearch(pub(super) Vec<VisitedBucket>);

#[derive(Debug, Clone, Copy)]
pub(super) struct VisitedBucket {
    pub(super) bucket: u64,
    /// How the search reached this bucket: the parent bucket's index in the search list, and the parent's slot whose entry could move here.
    /// `None` for a starting bucket.
    pub(super) parent: Option<(usize, usize)>,
}
