//! [`WarmItem`]: the state of one response during a run.

use straightway_proxy::Reason;

use crate::client::listing::WantedResponse;
use crate::client::requests::CacheOutcome;

/// A response that one or more targets need.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct WarmItem {
    pub(super) response: WantedResponse,
    pub(super) targets: Vec<usize>,
    /// The maximum body size in bytes that the item's route will cache.
    pub(super) max_object: u64,
    pub(super) is_kept: bool,
    /// Whether each request so far has found the response in the cache.
    pub(super) was_present: bool,
    /// Whether the response was in the cache at the last check.
    pub(super) is_stored: bool,
    /// Whether the node had checked the digest of the stored body before this run.
    pub(super) is_verified: bool,
    /// Whether the run begins to keep the file. Only a read shows that the disk has not damaged it.
    pub(super) must_be_read: bool,
}

impl WarmItem {
    pub(super) fn new(response: WantedResponse) -> Self {
        Self {
            response,
            targets: Vec::new(),
            max_object: u64::MAX,
            is_kept: false,
            was_present: true,
            is_stored: false,
            is_verified: false,
            must_be_read: false,
        }
    }

    /// The length of a stored file that need not be read again, because it cannot change and its digest is checked.
    pub(super) fn verified_len(&self) -> Option<u64> {
        let WantedResponse { len, digest, allowed_hashes, .. } = &self.response;
        len.filter(|_| {
            self.is_stored
                && self.is_verified
                && !self.must_be_read
                && digest.is_some()
                && allowed_hashes.is_empty()
        })
    }

    /// Whether the response was downloaded but is not in the cache.
    pub(super) fn is_missing(&self) -> bool {
        !self.is_stored && !self.response.receipts.is_empty()
    }

    /// Whether the node has delivered the service's bytes without storing them, because it keeps others under that path.
    pub(super) fn differs_from_kept(&self) -> bool {
        self.response.is_replaceable && self.is_kept && self.not_stored_reason().is_some()
    }

    /// The reason that the node has given for not storing the response.
    pub(super) fn not_stored_reason(&self) -> Option<Reason> {
        self.response.receipts.iter().find_map(|receipt| match receipt.outcome {
            CacheOutcome::NotStored(reason) => reason,
            CacheOutcome::Present | CacheOutcome::Fetched => None,
        })
    }

    /// Whether fetching the response again might succeed in caching it.
    pub(super) fn may_be_stored(&self) -> bool {
        self.not_stored_reason().is_none_or(|reason| {
            use Reason::{CannotStore, NoRoom, OtherMember, Superseded, Unusable, Unverified};
            matches!(
                reason,
                CannotStore | NoRoom | OtherMember | Superseded | Unusable | Unverified
            )
        })
    }
}
