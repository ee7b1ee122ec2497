//! Tracks in-flight origin requests, so that clients that want the same response can share one request.
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use http::StatusCode;
use parking_lot::Mutex;
use straightway_cache::Purge;
use straightway_caching::{CacheStatus, Failure, Stored};
use tokio::sync::watch;

use crate::request::ProxyRequest;
use crate::shared::sharing::CachedResponse;
use crate::shared::transfer::purge_mark::PurgeMark;
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::soft_purges::pointer_rule_covers;
use crate::upstream::OriginError;

/// The state of a fetch, for the clients that wait for it.
#[derive(Debug, Clone)]
pub(crate) enum FetchState {
    /// The response headers have not arrived yet.
    Waiting,
    /// The body is on its way, and is being stored.
    Arriving(Arc<SharedBody>),
    /// The response can be read through the cache. Either it was revalidated, or its headers are stored and its body is fetched in slices.
    Stored(CachedResponse, CacheStatus),
    /// The response cannot be shared, and goes only to the client that started the fetch.
    Unshared,
    /// The response does not apply to the waiting clients. They repeat the lookup, and may share a new fetch.
    Retry,
    /// The fetch failed. The [`OriginError`] is set if the origin sent no response at all.
    Failed(Failure, Option<Arc<OriginError>>),
}

/// A request to the origin that several clients can share.
#[derive(Debug)]
pub(crate) struct InFlightFetch {
    /// The client request that started this fetch.
    pub(crate) leader_request: Arc<ProxyRequest>,
    /// The time just before the origin request was sent. `None` if the fetch was registered only after its response had arrived.
    pub(crate) started_at: Option<Instant>,
    state: watch::Sender<FetchState>,
    purge_mark: Arc<PurgeMark>,
    /// Whether a soft purge of a mirror's mutable responses has covered its URL. The response is still stored, because each import makes
    /// such a purge, and must not undo a keep that runs beside it.
    is_soft_purged: AtomicBool,
    /// Whether the response is another member's stand-in for the origin's. Set before the response is published.
    pub(crate) is_stand_in: AtomicBool,
}

impl InFlightFetch {
    fn is_soft_purged(&self) -> bool {
        self.is_soft_purged.load(Ordering::Acquire)
    }

    /// Whether requests after a soft purge need a fetch of their own. That of an immutable file stays shared, unless it finds no file.
    fn is_outdated(&self) -> bool {
        if !self.is_soft_purged() {
            return false;
        }
        let status = match &*self.state.borrow() {
            FetchState::Arriving(body) => body.head.status(),
            FetchState::Stored(response, _) => response.head.status(),
            _ => StatusCode::OK,
        };
        self.leader_request.is_for_pointer(status)
    }

    /// Waits until the response headers arrive or the fetch ends, and returns the new state. The caller counts as a waiting client until
    /// then. A client that has come after a soft purge gets [`FetchState::Retry`] if the response turns out to be outdated.
    pub(crate) async fn wait_for_response(&self) -> FetchState {
        let is_after_purge = self.is_soft_purged();
        let mut state = self.state.subscribe();
        let new_state = state.wait_for(|state| !matches!(state, FetchState::Waiting)).await;
        let new_state = new_state.map_or(FetchState::Retry, |state| state.clone());
        if is_after_purge && self.is_outdated() { FetchState::Retry } else { new_state }
    }

    pub(crate) fn has_followers(&self) -> bool {
        self.state.receiver_count() > 0
    }

    /// Resolves when all waiting clients have left before the response headers arrived. Otherwise never resolves.
    pub(crate) async fn wait_until_abandoned(&self) {
        self.state.closed().await;
        if !self.is_waiting() {
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(*self.state.borrow(), FetchState::Waiting)
    }

    /// Returns the response body if it is currently being written to the cache.
    pub(crate) fn arriving_body(&self) -> Option<Arc<SharedBody>> {
        match &*self.state.borrow() {
            FetchState::Arriving(body) if !body.has_cache_write_ended() => Some(body.clone()),
            _ => None,
        }
    }
}

/// The in-flight origin requests, indexed by cache key.
#[derive(Debug, Default)]
pub(crate) struct InFlightTable {
    flights: Mutex<HashMap<Arc<str>, Vec<Arc<InFlightFetch>>>>,
    /// The number of purges and invalidations so far. Only changed while `flights` is locked.
    purge_count: AtomicU64,
    query_purge_count: AtomicU64,
}

/// A client's role in a collapsed (shared) fetch.
pub(crate) enum CollapseRole {
    /// This client sends the request.
    Leader(LeaderGuard),
    /// Another client has sent the request.
    Follower(Arc<InFlightFetch>),
    /// A purge has happened since the client's cache lookup, so the lookup must be repeated.
    Outdated,
}

impl InFlightTable {
    /// Returns the number of purges so far. Read it before a cache lookup and pass it to [`Self::join_or_lead`], which detects purges in
    /// between.
    pub(crate) fn purge_count(&self) -> u64 {
        self.purge_count.load(Ordering::Acquire)
    }

    /// Returns the number of purges that may have removed a URL with a query, such as a later page of a list.
    pub(crate) fn query_purge_count(&self) -> u64 {
        self.query_purge_count.load(Ordering::Acquire)
    }

    /// Joins an in-flight fetch of `key` for which `can_join` returns `true`, or else registers a new fetch. `purge_count` is the purge
    /// count that the caller read before its cache lookup. If a purge has happened since, returns [`CollapseRole::Outdated`].
    pub(crate) fn join_or_lead(
        self: &Arc<Self>,
        key: &str,
        request: &Arc<ProxyRequest>,
        purge_count: Option<u64>,
        can_join: impl Fn(&InFlightFetch) -> bool,
    ) -> CollapseRole {
        self.join_or_lead_at(Some(Instant::now()), key, request, purge_count, can_join)
    }

    /// Joins an in-flight fetch of `key` that `can_join` accepts, or registers a new fetch with the start time `started_at`. Returns
    /// [`CollapseRole::Outdated`] if the purge count no longer equals `purge_count`.
    pub(crate) fn join_or_lead_at(
        self: &Arc<Self>,
        started_at: Option<Instant>,
        key: &str,
        request: &Arc<ProxyRequest>,
        purge_count: Option<u64>,
        can_join: impl Fn(&InFlightFetch) -> bool,
    ) -> CollapseRole {
        let mut flights = self.flights.lock();
        if purge_count.is_some_and(|count| count != self.purge_count()) {
            return CollapseRole::Outdated;
        }
        let key: Arc<str> = key.into();
        let flights = flights.entry(key.clone()).or_default();
        let mut current = flights.iter().filter(|flight| !flight.is_outdated());
        if let Some(flight) =
            current.find(|flight| !flight.purge_mark.is_purged() && can_join(flight))
        {
            return CollapseRole::Follower(flight.clone());
        }
        let state = watch::Sender::new(FetchState::Waiting);
        let leader_request = request.clone();
        let flight = Arc::new(InFlightFetch {
            leader_request,
            started_at,
            state,
            purge_mark: Arc::default(),
            is_soft_purged: AtomicBool::new(false),
            is_stand_in: AtomicBool::new(false),
        });
        flights.push(flight.clone());
        CollapseRole::Leader(LeaderGuard { table: self.clone(), key, flight })
    }

    /// Finds the newest body for `key` that is still being written to the cache. Skips bodies that were purged, or whose response headers
    /// `accepts_head` rejects.
    pub(crate) fn find_arriving_body(
        &self,
        key: &str,
        accepts_head: impl Fn(&Stored) -> bool,
    ) -> Option<Arc<SharedBody>> {
        let flights = self.flights.lock();
        let current = flights.get(key)?.iter().rev().filter(|flight| !flight.is_outdated());
        let mut bodies = current.filter_map(|flight| flight.arriving_body());
        bodies.find(|body| !body.is_purged() && accepts_head(&body.head))
    }

    /// Whether a successful response is being written to the cache under a key that `accepts_key` takes. Walks all fetches.
    pub(crate) fn has_arriving_success(&self, accepts_key: impl Fn(&str) -> bool) -> bool {
        let flights = self.flights.lock();
        let flights = flights.iter().filter(|(key, _)| accepts_key(key)).flat_map(|(_, all)| all);
        let mut bodies = flights.filter_map(|flight| flight.arriving_body());
        bodies.any(|body| !body.is_purged() && body.head.status().is_success())
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.flights.lock().contains_key(key)
    }

    /// Marks the in-flight responses that match `purged`, so that they are neither shared with later requests nor stored.
    pub(crate) fn mark_purged(&self, purged: &Purge) {
        let flights = self.flights.lock();
        self.purge_count.fetch_add(1, Ordering::AcqRel);
        let may_have_query = match purged {
            Purge::Key(key) => key.contains('?'),
            Purge::Prefix(prefix) if prefix.contains('#') => prefix.contains('?'),
            _ => true,
        };
        self.query_purge_count.fetch_add(may_have_query.into(), Ordering::AcqRel);
        for (key, flight) in flights
            .iter()
            .flat_map(|(key, key_flights)| key_flights.iter().map(move |flight| (key, flight)))
        {
            match purged {
                Purge::Key(purged) if **key != **purged => {}
                Purge::Prefix(prefix) if !key.starts_with(prefix.as_str()) => {
                    if pointer_rule_covers(prefix, &flight.leader_request) {
                        flight.is_soft_purged.store(true, Ordering::Release);
                    }
                }
                Purge::Tag(tag) => flight.purge_mark.purge_tag(tag),
                _ => flight.purge_mark.purge(),
            }
        }
    }
}

/// The in-flight table entry held by the client that sends the origin request. Dropping it ends the fetch, and waiting clients retry.
#[derive(Debug)]
pub(crate) struct LeaderGuard {
    table: Arc<InFlightTable>,
    key: Arc<str>,
    pub(crate) flight: Arc<InFlightFetch>,
}

impl LeaderGuard {
    /// Publishes `state` to the waiting clients. If the response has been purged, publishes [`FetchState::Retry`] instead, so that a client
    /// that started waiting after a tag purge cannot receive the purged response.
    pub(crate) fn publish(&self, state: FetchState) {
        let is_response = matches!(state, FetchState::Arriving(..) | FetchState::Stored(..));
        let state = if is_response && self.is_purged() { FetchState::Retry } else { state };
        self.flight.state.send_if_modified(|current_state| {
            *current_state = state;
            // Skip the notification if no client is waiting, which is the usual case. A client that joins later reads the current state
            // anyway.
            self.flight.has_followers()
        });
    }

    /// Records the response's tags, so that purges by tag apply to it. Call it before publishing the response.
    pub(crate) fn record_tags(&self, head: &Stored) {
        self.flight.purge_mark.record_tags(&[head]);
    }

    /// Records the tags of a revalidated response from both its old headers (`old_head`) and its new headers (`new_head`). A purge of any
    /// of these tags then applies to the response.
    pub(crate) fn record_renewed_tags(&self, old_head: &Stored, new_head: &Stored) {
        self.flight.purge_mark.record_tags(&[old_head, new_head]);
    }

    /// Whether a soft purge has made later requests fetch their own response.
    pub(crate) fn is_outdated(&self) -> bool {
        self.flight.is_outdated()
    }

    pub(crate) fn is_purged(&self) -> bool {
        self.flight.purge_mark.is_purged()
    }

    pub(crate) fn purge_mark(&self) -> Arc<PurgeMark> {
        self.flight.purge_mark.clone()
    }
}

impl Drop for LeaderGuard {
    fn drop(&mut self) {
        if let Entry::Occupied(mut flights) = self.table.flights.lock().entry(self.key.clone()) {
            flights.get_mut().retain(|flight| !Arc::ptr_eq(flight, &self.flight));
            if flights.get().is_empty() {
                flights.remove();
            }
        }
        if self.flight.is_waiting() {
            self.publish(FetchState::Retry);
        }
    }
}
