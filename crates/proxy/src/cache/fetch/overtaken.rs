//! Handles a race: while a fetch waits for the origin, an import or replication stores a kept (eviction-protected) response under the same
//! key.
//!
//! The kept response may be the only copy, and the fetch has not seen it. The fetch must therefore not remove it, or replace it with an
//! error or with a head whose slices have not arrived yet.
//!
//! A fetch from before a soft purge may be overtaken too, by that of a later client.
use straightway_cache::CacheError;
use straightway_caching::{Stored, Timestamp};

use super::OriginFetch;
use super::step::ObtainedResponse;
use crate::cache::decision::LookupDecision;
use crate::logged::LoggedResult as _;
use crate::origin::verdict::ResponseVerdict;
use crate::shared::collapse::in_flight::{FetchState, LeaderGuard};
use crate::shared::sharing::CachedResponse;
use crate::store::attributes::SliceLayout;
use crate::store::stored_response::StoredResponse;

impl OriginFetch {
    /// Whether another task may have stored an eviction-protected response under this key since the lookup. If the origin rejected the
    /// client's credentials, returns `false`, because the client must lose access even to that newer response.
    pub(super) fn may_be_superseded(&self) -> bool {
        let store = &self.cache.store;
        let stale = self.stale.as_ref().and_then(CachedResponse::entry);
        store.is_kept(self.request.key())
            && stale.is_none_or(|entry| store.has_replaced(entry))
            && !(self.verdict == ResponseVerdict::Withdrawn && self.request.is_private())
    }

    /// Repeats the cache lookup, in case another task stored a response during this fetch. If that response can be served, returns it.
    /// Otherwise saves it in `self.stale`, and this fetch may overwrite it only with a complete body. To enforce that restriction,
    /// `self.seen_response_time` keeps the result of the first lookup.
    pub(super) async fn repeat_lookup(&mut self) -> Option<ObtainedResponse> {
        let store = self.cache.store.uncounted();
        let candidate = self.cache.look_up_in(&store, &self.request, false).await;
        candidate
            .response
            .as_ref()?
            .entry()
            .filter(|entry| entry.supersedes(self.seen_response_time))?;
        match LookupDecision::decide(&self.request, &candidate, |_| ()) {
            LookupDecision::Serve(grant, result) => {
                self.publish(FetchState::Retry);
                Some(ObtainedResponse::Cached(grant, result, None))
            }
            LookupDecision::Fetch(..) | LookupDecision::Unavailable => {
                self.stale = candidate.response;
                None
            }
        }
    }

    /// Keeps an outdated response from replacing or removing one that a later client has fetched. `requested` is the time of this fetch.
    pub(super) async fn yield_to_later_response(&mut self, requested: Timestamp) {
        if let Some(guard) = &self.guard
            && guard.is_outdated()
            && Box::pin(self.bodies.has_later_response(&self.request, requested)).await
        {
            guard.purge_mark().purge();
            self.stale = None;
        }
    }

    /// Stores the status and headers of a response whose body is stored separately in slices. Returns `None` if the key was purged. Also
    /// returns `None` if another task may have stored an eviction-protected response under the key in the meantime.
    pub(super) async fn store_head(
        &mut self,
        head: &Stored,
        layout: SliceLayout,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let Some(purge_mark) = self.register_as_writer(head).map(LeaderGuard::purge_mark) else {
            return Ok(None);
        };
        let bodies = &self.bodies;
        let mut key_lock = None;
        if bodies.store.is_kept(self.request.key()) {
            key_lock = bodies
                .lock_unless_superseded(&self.request, self.seen_response_time)
                .await
                .ok_or_log("the response to be replaced cannot be read")
                .flatten();
            if key_lock.is_none() {
                // Treat the race like a purge, so that waiting clients repeat their lookup and the URL is not marked as uncacheable.
                purge_mark.purge();
                return Ok(None);
            }
        }
        let stored =
            bodies.store.store_head(&self.request, head, layout, || purge_mark.is_purged()).await;
        drop(key_lock);
        let Some(entry) = stored? else { return Ok(None) };
        self.replace_stale(&entry.object.meta().key).await;
        Ok(Some(entry))
    }
}
