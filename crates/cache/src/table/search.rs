//! The path of a search for a free slot.

/// The buckets that a search has reached. Kept between searches, so that inserts do not allocate.
#[derive(Debug, Default)]
pub(super) struct SlotSearch(pub(super) Vec<ReachedBucket>);

#[derive(Debug, Clone, Copy)]
pub(super) struct ReachedBucket {
    pub(super) bucket: u64,
    /// The slot whose entry could move here, with the place of its bucket in the search; none where the search began.
    pub(super) from: Option<(usize, usize)>,
}
