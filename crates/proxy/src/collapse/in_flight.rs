//! Table of the current requests to origins, so that clients with the same request share one.
use std::collections::HashMap;
use std::collections::hash_map::Entry as Slot;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::HeaderMap;
use parking_lot::Mutex;
use straightway_cache::Purge;
use straightway_caching::{CacheStatus, Policy};
use tokio::sync::watch;

use crate::collapse::budget::MemoryBudget;
use crate::collapse::shared_body::SharedBody;
use crate::request::ProxyRequest;
use crate::store::responses;
use crate::store::stored_response::StoredResponse;
use crate::store::variants::Variants;
use crate::upstream::OriginError;

/// After a response that could not be shared, requests with its key go to the origin in parallel for this time.
const UNSHARED: Duration = Duration::from_mins(2);
/// Keys that are remembered for that.
const MAX_UNSHARED: usize = 64 * 1024;

/// The state of a question, for all clients that wait for it.
#[derive(Debug, Clone)]
pub(crate) enum FetchState {
    /// No head yet.
    Waiting,
    /// The response is on its way, and is being stored.
    Arriving(Arc<SharedBody>),
    /// A stored response is the answer: the origin has confirmed it, or has failed.
    Stored(StoredResponse, CacheStatus),
    /// The response is for one client only.
    Unshared,
    /// The response is about a condition or range of the client that asked. The others ask anew, together.
    Again,
    /// There is no response.
    Failed(Arc<OriginError>),
}

/// A question, that is, a request to the origin that several clients can share.
#[derive(Debug)]
pub(crate) struct InFlight {
    number: u64,
    /// The fields of the request that caused it.
    request: HeaderMap,
    stage: watch::Receiver<FetchState>,
    /// Whether a purge covers the response: later requests do not join, and it is not stored.
    outdated: AtomicBool,
}

impl InFlight {
    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.load(Ordering::Acquire)
    }

    /// Waits for the head of the response.
    pub(crate) async fn stage(&self) -> FetchState {
        let mut stage = self.stage.clone();
        let known = stage.wait_for(|stage| !matches!(stage, FetchState::Waiting)).await;
        // The task has ended without a result, so each client sends its own request.
        known.map_or(FetchState::Unshared, |stage| stage.clone())
    }

    /// Whether the response has this tag. Its tags are not known before its head is here.
    fn may_have_tag(&self, tag: &str) -> bool {
        match &*self.stage.borrow() {
            FetchState::Arriving(arrival) => responses::tags(&arrival.head).any(|own| own == tag),
            _ => true,
        }
    }

    fn can_be_joined(
        &self,
        policy: &Policy,
        request: &HeaderMap,
        known: Option<&Variants>,
    ) -> bool {
        !self.is_outdated()
            && match &*self.stage.borrow() {
                FetchState::Waiting => {
                    known.is_none_or(|known| known.are_same(request, &self.request))
                }
                FetchState::Arriving(arrival) => {
                    let head = std::slice::from_ref(&*arrival.head);
                    !arrival.is_settled() && policy.select(request, head).is_some()
                }
                _ => false,
            }
    }
}

/// The questions under way, by the key of the response.
#[derive(Debug, Default)]
pub(crate) struct InFlightTable {
    under_way: Mutex<HashMap<String, Vec<Arc<InFlight>>>>,
    unshared: Mutex<HashMap<String, Instant>>,
    next: AtomicU64,
    /// Purges and invalidations so far. Only changed while `under_way` is locked.
    purges: AtomicU64,
    room: MemoryBudget,
}

/// The name under which `unshared` notes that ranges of a response cannot be stored.
pub(crate) fn ranges_of(key: &str) -> String {
    format!("{key}#ranges")
}

/// The name under which `unshared` notes that responses to requests with `Authorization` cannot be shared.
pub(crate) fn authorized(key: &str) -> String {
    format!("{key}#authorized")
}

/// A client's part in a question.
pub(crate) enum Collapse {
    /// This client sends the request. It is under way until the [`LeaderGuard`] is dropped.
    Leader(LeaderGuard),
    /// Another client has sent the request.
    Follower(Arc<InFlight>),
    /// Responses with this key are not shared.
    Bypass,
    /// Something was purged since the client looked for a stored response: it must look again.
    Outdated,
}

impl InFlightTable {
    /// To be read before a stored response is looked for.
    pub(crate) fn purges(&self) -> u64 {
        self.purges.load(Ordering::Acquire)
    }

    /// Joins a question under way, or begins one. `known`: by what responses with this key vary. `purges`: as they were before the
    /// client looked for a stored response.
    pub(crate) fn enter(
        self: &Arc<Self>,
        key: &str,
        request: &HeaderMap,
        policy: &Policy,
        known: Option<&Variants>,
        purges: u64,
    ) -> Collapse {
        if self.is_unshared(key) {
            return Collapse::Bypass;
        }
        let mut under_way = self.under_way.lock();
        if self.purges() != purges {
            return Collapse::Outdated;
        }
        let fills = under_way.entry(key.to_owned()).or_default();
        if let Some(fill) = fills.iter().find(|fill| fill.can_be_joined(policy, request, known)) {
            return Collapse::Follower(fill.clone());
        }
        let (sender, stage) = watch::channel(FetchState::Waiting);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let request = request.clone();
        let fill = Arc::new(InFlight { number, request, stage, outdated: AtomicBool::new(false) });
        fills.push(fill.clone());
        Collapse::Leader(LeaderGuard {
            fills: self.clone(),
            key: key.to_owned(),
            fill,
            stage: sender,
        })
    }

    /// Whether a question for this key is under way.
    pub(crate) fn is_asking_for(&self, key: &str) -> bool {
        self.under_way.lock().contains_key(key)
    }

    /// A response for this request that has arrived, but is not stored yet.
    pub(crate) fn ended(&self, question: &ProxyRequest) -> Option<Arc<SharedBody>> {
        let under_way = self.under_way.lock();
        under_way.get(&question.target.key)?.iter().find_map(|fill| match &*fill.stage.borrow() {
            FetchState::Arriving(arrival) if arrival.has_ended() && !arrival.is_settled() => {
                question.fits(&arrival.head).then(|| arrival.clone())
            }
            _ => None,
        })
    }

    /// Notes that responses with a key are for one client each, so that requests do not wait for each other.
    pub(crate) fn note_unshared(&self, key: &str) {
        let mut unshared = self.unshared.lock();
        if unshared.len() >= MAX_UNSHARED {
            unshared.clear();
        }
        unshared.insert(key.to_owned(), Instant::now());
    }

    /// Whether such responses were not shared lately.
    pub(crate) fn is_unshared(&self, key: &str) -> bool {
        self.unshared.lock().get(key).is_some_and(|since| since.elapsed() < UNSHARED)
    }

    /// The memory for responses that are being stored.
    pub(crate) fn room(&self) -> &MemoryBudget {
        &self.room
    }

    /// Notes that responses with a key can be shared after all.
    pub(crate) fn note_shared(&self, key: &str) {
        self.unshared.lock().remove(key);
    }

    /// Keeps the responses to questions under way from being stored, as far as a purge covers them. Whether there are any.
    pub(crate) fn outdate(&self, purged: &Purge) -> bool {
        let is_covered = |key: &str, fill: &InFlight| match purged {
            Purge::Key(purged) => key == purged,
            Purge::Prefix(prefix) => key.starts_with(prefix.as_str()),
            Purge::Tag(tag) => fill.may_have_tag(tag),
            _ => true,
        };
        let under_way = self.under_way.lock();
        self.purges.fetch_add(1, Ordering::AcqRel);
        let all =
            under_way.iter().flat_map(|(key, fills)| fills.iter().map(move |fill| (key, fill)));
        let covered = all.filter(|(key, fill)| is_covered(key, fill)).map(|(_, fill)| fill);
        covered.map(|fill| fill.outdated.store(true, Ordering::Release)).count() > 0
    }
}

/// The place of a question in the table. Dropping it ends the question.
#[derive(Debug)]
pub(crate) struct LeaderGuard {
    fills: Arc<InFlightTable>,
    pub(crate) key: String,
    pub(crate) fill: Arc<InFlight>,
    stage: watch::Sender<FetchState>,
}

impl LeaderGuard {
    /// Publishes the state to all clients that wait.
    pub(crate) fn enter(&self, stage: FetchState) {
        self.stage.send_replace(stage);
    }

    /// Whether other clients wait for the head of the response.
    pub(crate) fn is_waited_for(&self) -> bool {
        // One receiver is that of the table.
        self.stage.receiver_count() > 1
    }

    pub(crate) fn fills(&self) -> &Arc<InFlightTable> {
        &self.fills
    }
}

impl Drop for LeaderGuard {
    fn drop(&mut self) {
        let mut under_way = self.fills.under_way.lock();
        if let Slot::Occupied(mut fills) = under_way.entry(std::mem::take(&mut self.key)) {
            fills.get_mut().retain(|fill| fill.number != self.fill.number);
            if fills.get().is_empty() {
                fills.remove();
            }
        }
    }
}
