//! [`EarlyStopOffset`]: where a client may leave a response for the whole body, because it has the rest from ranges.
//!
//! Clients such as aria2c take their first part from a plain `GET`. If that part arrives last, no range has waited for the digest, and the
//! client never reads the withheld end of the response. So the response waits at the seam as if it were a range that ends there.

/// The offset at which a client may stop reading an unverified body, because it has fetched the rest with range requests. This is the
/// lowest non-zero start offset of any completed range request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EarlyStopOffset(Option<u64>);

impl EarlyStopOffset {
    pub(crate) fn note_range(&mut self, start: u64) {
        if start > 0 && self.0.is_none_or(|seam| start < seam) {
            self.0 = Some(start);
        }
    }

    /// Whether the chunk of `len` bytes at `offset` contains the last byte before the seam. The seam is the offset at which a client may
    /// stop reading, because it has fetched the rest with range requests.
    pub(crate) fn is_reached_by(self, offset: u64, len: usize) -> bool {
        self.0.is_some_and(|seam| offset < seam && seam - offset <= len as u64)
    }
}
