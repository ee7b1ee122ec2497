//! The first step of a `GET`: finds the response that fits the request, in the cache or in flight.
use std::sync::Arc;
use std::time::Instant;

use straightway_cache::Known;
use straightway_caching::Timestamp;

use crate::cache::service::HttpCache;
use crate::origin::peers::Peers;
use crate::request::ProxyRequest;
use crate::request::listed::IndexComparison;
use crate::shared::collapse::in_flight::InFlightFetch;
use crate::shared::sharing::CachedResponse;
use crate::store::find::StoreLookup;
use crate::store::responses::{ResponseStore, now};
use crate::store::variants::VariantList;

/// The result of searching the cache and the running downloads for a response to a request.
#[derive(Debug)]
pub(crate) struct LookupCandidate {
    /// The response that fits the request, fresh or not.
    pub(crate) response: Option<CachedResponse>,
    /// The list of `Vary` variants for this key, with a handle to the cache object that stores the list. `None` if responses do not vary.
    pub(crate) variants: Option<(Arc<VariantList>, Known)>,
    /// The node's purge counter before the lookup, used to detect later purges.
    pub(crate) purge_count: u64,
    /// The time at which the lookup ended. The response's freshness is judged at this time.
    pub(crate) now: Timestamp,
    /// If this member may have missed a purge, the time at which the lookup began. The request must not join a fetch that started earlier,
    /// because it could return purged content. `None` if the member is up to date.
    join_cutoff: Option<Instant>,
}

impl LookupCandidate {
    /// Whether the request may share the running fetch `flight`. If this member may have missed a purge, an older fetch could return purged
    /// content, so only fetches started after the lookup began qualify.
    pub(crate) fn may_join(&self, flight: &InFlightFetch) -> bool {
        self.join_cutoff.is_none_or(|cutoff| flight.started_at >= Some(cutoff))
    }
}

impl HttpCache {
    /// Looks up the response for `request`. If `may_wait` is true, a member that may have missed purges first waits to confirm that it is
    /// up to date.
    pub(crate) fn look_up<'a>(
        &'a self,
        request: &'a ProxyRequest,
        may_wait: bool,
    ) -> impl Future<Output = LookupCandidate> + 'a {
        self.look_up_in(&self.store, request, may_wait)
    }

    /// Looks up the response for `request` in `store` and among the running downloads. If `may_wait` is true, a member that may have missed
    /// purges first waits to confirm that it is up to date.
    pub(crate) async fn look_up_in(
        &self,
        store: &ResponseStore,
        request: &ProxyRequest,
        may_wait: bool,
    ) -> LookupCandidate {
        // Check before the lookup that this member has applied every acknowledged purge, so that the lookup cannot find a purged response.
        let join_cutoff = match self.members() {
            Some(members) if !members.is_surely_current() => {
                let started_at = Instant::now();
                let is_current = may_wait && Box::pin(members.is_current()).await;
                (!is_current).then_some(started_at)
            }
            _ => None,
        };
        let purge_count = self.in_flight.purge_count();
        let mut lookup = find_stored(store, request).await;
        lookup.entry.take_if(|entry| self.bodies.fills.is_unjoinable_for(request, entry.slices));
        let mut response = lookup.entry.take().map(CachedResponse::from);
        self.mark_stale_if_outdated(request, &mut response);
        let is_fresh = |response: &CachedResponse| {
            !response.head.is_never_fresh() && response.head.freshness().is_fresh(now())
        };
        if !response.as_ref().is_some_and(is_fresh) {
            let has_successor = match self
                .in_flight
                .find_arriving_body(request.key(), |head| request.matches_variant(head))
            {
                Some(body) if body.has_ended() => {
                    // The body has fully arrived and is being committed, so wait and then read it from the cache.
                    body.wait_until_stored().await;
                    true
                }
                Some(body) => {
                    response = Some(body.into());
                    false
                }
                // Check for a response that was committed during the disk read, because both the lookup and the in-flight table would miss
                // it. A request that may fetch looks again anyway, once it leads the fetch.
                None => match response.as_ref().and_then(CachedResponse::entry) {
                    Some(entry) => store.has_replaced(entry),
                    None => {
                        request.directives().only_if_cached
                            && lookup.variants.is_none()
                            && store.may_contain(request.key())
                    }
                },
            };
            if has_successor {
                lookup = find_stored(store, request).await;
                response = lookup.entry.take().map(CachedResponse::from);
                self.mark_stale_if_outdated(request, &mut response);
            }
        }
        if join_cutoff.is_some() && !self.serves_without_majority(request) {
            response = response.map(|response| {
                let head = response.head.invalidated();
                response.with_head(head)
            });
        }
        LookupCandidate {
            response,
            variants: lookup.variants,
            purge_count,
            now: now(),
            join_cutoff,
        }
    }

    fn serves_without_majority(&self, request: &ProxyRequest) -> bool {
        self.members().is_some_and(Peers::serves_without_majority)
            && self.store.is_kept_anywhere(request.key())
    }

    /// Applies soft purges and package index changes to the cached response `cached_response`. If the index now lists a different file,
    /// sets `cached_response` to `None`. After a soft purge or another index change, marks `cached_response` stale. A body shared by
    /// several mirror URLs is never marked stale, because each URL has its own entry to revalidate.
    fn mark_stale_if_outdated(
        &self,
        request: &ProxyRequest,
        cached_response: &mut Option<CachedResponse>,
    ) {
        let Some(response) = cached_response else { return };
        let soft_purges = &self.store.soft_purges;
        let head = &response.head;
        let stale_head = match request.compare_with_index(head) {
            // The fetch decides whether this is the kept file, which then has to answer.
            Some(IndexComparison::Replaced) if self.is_fixed(request) => {
                Some(head.stale_since(head.times().requested))
            }
            Some(IndexComparison::Replaced) => return *cached_response = None,
            Some(IndexComparison::NeedsRevalidation(since_ms)) => {
                Some(head.stale_since(Timestamp::from_unix_ms(since_ms).min(now())))
            }
            _ => {
                let pointer = request.is_for_pointer(head.status()).then_some(request);
                soft_purges.stale_copy_if_purged(request.key(), head, pointer)
            }
        };
        if let Some(stale_head) = stale_head
            && !request.is_for_shared_body()
        {
            response.head = Arc::new(stale_head);
        }
    }
}

/// Looks a request up in the store. A failure counts as a miss, so that the origin answers.
async fn find_stored(store: &ResponseStore, request: &ProxyRequest) -> StoreLookup {
    store.find(request).await.unwrap_or_else(|error| {
        tracing::debug!(key = request.key(), %error, "the cache cannot be read");
        StoreLookup::default()
    })
}
