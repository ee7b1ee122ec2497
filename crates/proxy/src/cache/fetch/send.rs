//! Chooses where the request of a fetch goes: to the owner of the response, to a former owner, or to the origin.
use http::header::{CACHE_CONTROL, PRAGMA};
use http::{Method, Request};

use super::{OriginFetch, OwnerRole};
use crate::origin::response::OriginResponse;
use crate::origin::service::FirstHop;
use crate::upstream::{OriginError, RequestBody, no_body};

impl OriginFetch {
    /// Sends the request, modified according to `self.plan`, to the key's previous owners, its current owner or the origin.
    pub(super) async fn send(&mut self) -> Result<OriginResponse, OriginError> {
        let origins = &self.cache.origins;
        let request = &self.request;
        self.has_taken_over = false;
        if origins.members.is_some() && self.may_ask_previous_owners() {
            let asked = Box::pin(origins.ask_former_owners(request, true, || self.build_request()));
            let former = asked.await;
            if let Some(response) = former {
                self.has_taken_over = true;
                if self.should_skip_local_copy() {
                    self.owner = OwnerRole::Relays;
                }
                return Ok(response);
            }
        }
        let is_shared = self.guard.is_some() || request.method == Method::HEAD;
        // A slice request goes straight to the origin. Asking the slice's owner could deadlock, because that member may be waiting for a
        // head from this member.
        let is_for_owner =
            is_shared && self.owner != OwnerRole::Failed && !request.stripe.is_slice();
        let via = if is_for_owner { FirstHop::OwnerOfHead } else { FirstHop::Origin };
        origins.send(request, self.build_request(), via).await
    }

    /// Whether to relay a response from another member without storing a local copy. True for imported files that are not protected from
    /// eviction. An import puts such a file on another member when the key's owner lacks space, so copying it to the owner would evict
    /// other imported files.
    fn should_skip_local_copy(&self) -> bool {
        let bodies = &self.cache.bodies;
        let key = self.request.key();
        bodies.origins.members.as_ref().is_some_and(|members| members.is_in_ledger(key))
            && !bodies.store.is_kept_anywhere(key)
            && !self.request.stripe.is_slice()
    }

    /// Whether to ask the members that previously owned the key for their copy before asking the origin. False if this member has a stale
    /// response, the last response was uncacheable, or the client's cache directives may rule out a cached copy.
    fn may_ask_previous_owners(&self) -> bool {
        let request = &self.request;
        let has_directive =
            [CACHE_CONTROL, PRAGMA].iter().any(|name| request.headers.contains_key(name));
        self.guard.is_some()
            && self.stale.is_none()
            && (!has_directive || request.stripe.is_slice() && !request.directives().no_cache)
            && self.cache.bodies.refusals.last(request).is_none()
    }

    fn build_request(&self) -> Request<RequestBody> {
        let mut fields = self.request.forwarded_headers();
        self.plan.apply(&mut fields, &self.request, self.stale.as_ref());
        let mut outgoing = self.request.to_origin(self.request.method.clone(), fields, no_body());
        *outgoing.extensions_mut() = self.extensions.clone();
        outgoing
    }
}
