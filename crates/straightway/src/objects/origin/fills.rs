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

use super::arrival::Arrival;
use super::client::OriginError;
use super::question::Question;
use super::room::Room;
use super::store;
use super::stored_response::StoredResponse;
use super::variants::Variants;

/// After a response that could not be shared, requests with its key go to the origin in parallel for this time.
const UNSHARED: Duration = Duration::from_mins(2);
/// Keys that are remembered for that.
const MAX_UNSHARED: usize = 64 * 1024;

/// The state of a question, for all clients that wait for it.
#[derive(Debug, Clone)]
pub(crate) enum Stage {
    /// No head yet.
    Asking,
    /// The response is on its way, and is being stored.
    Arriving(Arc<Arrival>),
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
pub(crate) struct Fill {
    number: u64,
    /// The fields of the request that caused it.
    request: HeaderMap,
    stage: watch::Receiver<Stage>,
    /// Whether a purge covers the response: later requests do not join, and it is not stored.
    outdated: AtomicBool,
}

impl Fill {
    pub(super) fn is_outdated(&self) -> bool {
        self.outdated.load(Ordering::Acquire)
    }

    /// Waits for the head of the response.
    pub(crate) async fn stage(&self) -> Stage {
        let mut stage = self.stage.clone();
        let known = stage.wait_for(|stage| !matches!(stage, Stage::Asking)).await;
        // The task has ended without a result, so each client sends its own request.
        known.map_or(Stage::Unshared, |stage| stage.clone())
    }

    /// Whether the response has this tag. Its tags are not known before its head is here.
    fn may_have_tag(&self, tag: &str) -> bool {
        match &*self.stage.borrow() {
            Stage::Arriving(arrival) => store::tags(&arrival.head).any(|own| own == tag),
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
                Stage::Asking => known.is_none_or(|known| known.are_same(request, &self.request)),
                Stage::Arriving(arrival) => {
                    let head = std::slice::from_ref(&*arrival.head);
                    !arrival.is_settled() && policy.select(request, head).is_some()
                }
                _ => false,
            }
    }
}

/// The questions under way, by the key of the response.
#[derive(Debug, Default)]
pub(crate) struct Fills {
    under_way: Mutex<HashMap<String, Vec<Arc<Fill>>>>,
    unshared: Mutex<HashMap<String, Instant>>,
    next: AtomicU64,
    /// Purges and invalidations so far. Only changed while `under_way` is locked.
    purges: AtomicU64,
    room: Room,
}

/// The name under which `unshared` notes that ranges of a response cannot be stored.
pub(super) fn ranges_of(key: &str) -> String {
    format!("{key}#ranges")
}

/// The name under which `unshared` notes that responses to requests with `Authorization` cannot be shared.
pub(super) fn authorized(key: &str) -> String {
    format!("{key}#authorized")
}

/// A client's part in a question.
pub(crate) enum Part {
    /// This client sends the request. It is under way until the [`Place`] is dropped.
    Leads(Place),
    /// Another client has sent the request.
    Joins(Arc<Fill>),
    /// Responses with this key are not shared.
    Alone,
    /// Something was purged since the client looked for a stored response: it must look again.
    Outdated,
}

impl Fills {
    /// To be read before a stored response is looked for.
    pub(super) fn purges(&self) -> u64 {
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
    ) -> Part {
        if self.is_unshared(key) {
            return Part::Alone;
        }
        let mut under_way = self.under_way.lock();
        if self.purges() != purges {
            return Part::Outdated;
        }
        let fills = under_way.entry(key.to_owned()).or_default();
        if let Some(fill) = fills.iter().find(|fill| fill.can_be_joined(policy, request, known)) {
            return Part::Joins(fill.clone());
        }
        let (sender, stage) = watch::channel(Stage::Asking);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let request = request.clone();
        let fill = Arc::new(Fill { number, request, stage, outdated: AtomicBool::new(false) });
        fills.push(fill.clone());
        Part::Leads(Place { fills: self.clone(), key: key.to_owned(), fill, stage: sender })
    }

    /// Whether a question for this key is under way.
    pub(super) fn is_asking_for(&self, key: &str) -> bool {
        self.under_way.lock().contains_key(key)
    }

    /// A response for this request that has arrived, but is not stored yet.
    pub(super) fn ended(&self, question: &Question) -> Option<Arc<Arrival>> {
        let under_way = self.under_way.lock();
        under_way.get(&question.target.key)?.iter().find_map(|fill| match &*fill.stage.borrow() {
            Stage::Arriving(arrival) if arrival.has_ended() && !arrival.is_settled() => {
                question.fits(&arrival.head).then(|| arrival.clone())
            }
            _ => None,
        })
    }

    /// Notes that responses with a key are for one client each, so that requests do not wait for each other.
    pub(super) fn note_unshared(&self, key: &str) {
        let mut unshared = self.unshared.lock();
        if unshared.len() >= MAX_UNSHARED {
            unshared.clear();
        }
        unshared.insert(key.to_owned(), Instant::now());
    }

    /// Whether such responses were not shared lately.
    pub(super) fn is_unshared(&self, key: &str) -> bool {
        self.unshared.lock().get(key).is_some_and(|since| since.elapsed() < UNSHARED)
    }

    /// The memory for responses that are being stored.
    pub(super) fn room(&self) -> &Room {
        &self.room
    }

    /// Notes that responses with a key can be shared after all.
    pub(super) fn note_shared(&self, key: &str) {
        self.unshared.lock().remove(key);
    }

    /// Keeps the responses to questions under way from being stored, as far as a purge covers them. Whether there are any.
    pub(crate) fn outdate(&self, purged: &Purge) -> bool {
        let is_covered = |key: &str, fill: &Fill| match purged {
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
pub(crate) struct Place {
    fills: Arc<Fills>,
    pub(super) key: String,
    pub(super) fill: Arc<Fill>,
    stage: watch::Sender<Stage>,
}

impl Place {
    /// Publishes the state to all clients that wait.
    pub(super) fn enter(&self, stage: Stage) {
        self.stage.send_replace(stage);
    }

    /// Whether other clients wait for the head of the response.
    pub(super) fn is_waited_for(&self) -> bool {
        // One receiver is that of the table.
        self.stage.receiver_count() > 1
    }

    pub(super) fn fills(&self) -> &Arc<Fills> {
        &self.fills
    }
}

impl Drop for Place {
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
