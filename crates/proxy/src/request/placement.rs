//! The keys that select the cluster member for a request.
use std::borrow::Cow;

use super::ProxyRequest;
use super::stripe::StripeRole;

impl ProxyRequest {
    /// The key that determines which cluster member owns the response. All cached variants of a mirror URL have the same owner.
    pub(crate) fn placement_key(&self) -> &str {
        match &self.mirror_request {
            Some(mirror_request) if self.key().starts_with(&mirror_request.located.target.key) => {
                &mirror_request.located.target.key
            }
            _ => self.key(),
        }
    }

    /// Returns the key that selects the cluster member for this request. For a single slice, the key includes the slice index.
    pub(crate) fn owner_key(&self) -> Cow<'_, str> {
        match self.stripe_role {
            StripeRole::Slice { index, .. } => self.slice_owner_key(index).into(),
            _ => self.placement_key().into(),
        }
    }

    /// Returns the key that selects the owner of the slice `index`.
    pub(crate) fn slice_owner_key(&self, index: u64) -> String {
        format!("{}#{index:x}", self.placement_key())
    }
}
