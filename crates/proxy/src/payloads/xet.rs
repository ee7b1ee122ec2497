//! [`XetLedgerCall`]: exchanges the checksums of a file's byte ranges in Xet downloads.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::xet_tokens::ResumableTokens;

/// A file's ID, its length in bytes, and one page of the sender's checksums.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct XetLedgerCall(pub(crate) String, pub(crate) u64, pub(crate) ChecksumSyncPage);

/// A member's bid in the election of the one member that reads and verifies a file. The highest bid wins. Two readers would be harmless,
/// but wasteful.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ReaderBid {
    /// The member has made no bid, or has withdrawn it.
    #[default]
    None,
    /// The member bids to read and verify the file. Holds a random number, and the highest number wins.
    Candidate(u64),
    /// The member is already reading the file, which outranks every candidate.
    Reading,
}

/// A message for synchronizing a `XetChecksumList` between members. It carries the list's state and one batch of its checksums.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ChecksumSyncPage {
    /// The number of the sender's verification attempt. A receiver that is in a later attempt ignores this message.
    pub(crate) round: u64,
    /// The IDs by which download URLs may refer to the sender's checksum list. The receiver adopts them only from the last page, when it
    /// has all of the sender's checksums.
    pub(crate) numbers: BTreeSet<u64>,
    /// The checksum list IDs that the sender restored from disk. Earlier releases omit this field.
    #[serde(default)]
    pub(crate) dormant: BTreeSet<u64>,
    /// The download tokens that the sender accepts. They are adopted together with `numbers`.
    #[serde(default)]
    pub(crate) tokens: ResumableTokens,
    /// The total number of checksums that the sender has.
    pub(crate) known: usize,
    /// The index of the file's byte range to which the first checksum in `chain` belongs.
    pub(crate) from: usize,
    /// A run of the sender's chained checksums. Unless `from` is 0, the receiver must already have the first one, to compare the chains.
    pub(crate) chain: Vec<u64>,
    /// The index of the highest term that a client has requested, as far as the sender knows.
    pub(crate) wanted: u64,
    /// The sender's bid to read and verify the file.
    pub(crate) claim: ReaderBid,
}

impl ChecksumSyncPage {
    pub(crate) fn is_last(&self) -> bool {
        self.from.saturating_add(self.chain.len()) == self.known
    }
}
