//! The path of a search for a free slot.

/// The buckets that a search has reached. Kept between searches, so that inserts do not allocate.
#[derive(Debug, Default)]
pub(super) struct SlotSearch(pub(super) Vec<ReachedBucket>);

#[derive(Debug, Clone, Copy)]
pub(super) struct ReachedBucket {
    pub(super) bucket: u64,
    /// The slot whose entry could move to this bucket, with the position of that slot's bucket in the search. `None`:
    /// the search began here.
    pub(super) from: Option<(usize, usize)>,
}
