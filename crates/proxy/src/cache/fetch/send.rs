//! Chooses where the request of a fetch goes: to the owner of the response, to a former owner, or to the origin.
use http::header::{CACHE_CONTROL, PRAGMA};
use http::{Method, Request};

use super::{OriginFetch, OwnerRole};
use crate::origin::response::OriginResponse;
use crate::origin::service::FirstHop;
use crate::upstream::{OriginError, RequestBody, no_body};

impl OriginFetch {
    /// Sends the request, modified according to `self.plan`, to the key's previous owners, its current owner or the origin.
    pub(super) async fn ask_next_hop(&mut self) -> Result<OriginResponse, OriginError> {
        let origins = &self.cache.origins;
        let request = &self.request;
        self.from_former_owner = false;
        if origins.members.is_some() && self.may_ask_previous_owners() {
            let pending_response =
                Box::pin(origins.ask_former_owners(request, true, || self.build_request()));
            let peer_response = pending_response.await;
            if let Some(response) = peer_response {
                self.from_former_owner = true;
                if self.should_skip_local_copy() {
                    self.owner_role = OwnerRole::Relays;
                }
                return Ok(response);
            }
        }
        let is_shared = self.guard.is_some() || request.method == Method::HEAD;
        // A slice request goes straight to the origin. Asking the slice's owner could deadlock, because that member may be waiting for a
        // head from this member.
        let is_for_owner =
            is_shared && self.owner_role != OwnerRole::Failed && !request.stripe_role.is_slice();
        let first_hop = if is_for_owner { FirstHop::OwnerAllowHeadOnly } else { FirstHop::Origin };
        origins.send(request, self.build_request(), first_hop).await
    }

    /// Whether to relay a response from another member without storing a local copy. True for imported files that are not protected from
    /// eviction. An import puts such a file on another member when the key's owner lacks space, so copying it to the owner would evict
    /// other imported files.
    fn should_skip_local_copy(&self) -> bool {
        let bodies = &self.bodies;
        let key = self.request.key();
        bodies.members().is_some_and(|members| members.is_in_ledger(key))
            && !bodies.store.is_kept_anywhere(key)
            && !self.request.stripe_role.is_slice()
    }

    /// Whether to ask the members that previously owned the key for their copy before asking the origin. False if this member has a stale
    /// response, the last response was uncacheable, or the client's cache directives may rule out a cached copy.
    fn may_ask_previous_owners(&self) -> bool {
        let request = &self.request;
        let has_directive =
            [CACHE_CONTROL, PRAGMA].iter().any(|name| request.headers.contains_key(name));
        self.guard.is_some()
            && self.stale.is_none()
            && (!has_directive || request.stripe_role.is_slice() && !request.directives().no_cache)
            && self.bodies.refusals.last(request).is_none()
    }

    fn build_request(&self) -> Request<RequestBody> {
        let mut headers = self.request.forwarded_headers();
        self.plan.apply(&mut headers, &self.request, self.stale.as_ref());
        let mut outgoing = self.request.to_origin(self.request.method.clone(), headers, no_body());
        *outgoing.extensions_mut() = self.extensions.clone();
        outgoing
    }
}
