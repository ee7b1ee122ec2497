//! [`Feed`], the interface of the feed for the rest of the node: publish, read, subscribe.
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use straightway_codec::event::{self, EventRef, Stats, Subscribe};
use straightway_codec::{
    CodecError, Encoder, FallbackManager, OptimizerMode, SerializationOptimizer,
};
use tokio::sync::watch;

use super::counts::{FeedCounters, FeedStats, count};
use super::filter::{BadFilter, Filter};
use super::hub::{FeedHub, WAKE};
use super::limits::FeedLimits;
use super::observer::FeedObserver;
use super::ring::{EventEncoder, EventRing, EventSlot, OBJECT_PRIORITY};
use super::seats::SubscriberLimiter;
use super::state::FeedState;
use super::subscriber::{JoiningSubscriber, Reserved, Subscriber};
use super::watchers::RequestWatchers;
use crate::clock::now_ms;

/// Maximum total size of the unused buffers that the feed's pool retains.
const POOL_BYTES: usize = 8 << 20;

/// Publishes live events, such as cache changes, to subscribers. It can also be used standalone, without a node.
#[derive(Debug)]
pub struct Feed {
    pub(super) shared: Arc<FeedState>,
    hub_thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    /// A second feed that carries HTTP request events. It starts when the first client watches requests.
    pub(super) requests: OnceLock<Arc<Self>>,
    /// Held while the `requests` feed is being started. It prevents a second start, and lets [`Self::stop`] wait for the new feed and stop
    /// it too.
    pub(super) start_lock: Mutex<()>,
    pub(super) watchers: Arc<RequestWatchers>,
}

/// Why a feed could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The codec could not register its types or create its buffers.
    #[error("the feed's types or buffers cannot be set up")]
    Codec(#[from] CodecError),
    /// The feed's poller or thread could not be created.
    #[error("the system refused a resource for the feed's thread")]
    Io(#[from] std::io::Error),
}

impl Feed {
    /// Starts the feed's thread.
    pub fn start(node: String, limits: FeedLimits, mode: OptimizerMode) -> Result<Self, FeedError> {
        let poll = mio::Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), WAKE)?;
        let optimizer = Arc::new(SerializationOptimizer::new(mode));
        let ring = EventRing::new(limits.history_bytes, limits.history_events, limits.history_age);
        let shared = Arc::new(FeedState {
            node,
            epoch: now_ms(),
            limits,
            event_encoder: EventEncoder::new(Encoder::new(optimizer, POOL_BYTES)?),
            registry: event::registry()?,
            fallback: FallbackManager::default(),
            ring: RwLock::new(ring),
            stats: Mutex::default(),
            stats_version: AtomicU64::new(0),
            head: watch::Sender::new(1),
            waker,
            is_wake_pending: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            join_queue: Mutex::new(Some(Vec::new())),
            seats: Arc::new(SubscriberLimiter::new(&limits)),
            counters: FeedCounters::default(),
            started_at: Instant::now(),
        });
        let hub = FeedHub::new(shared.clone(), poll);
        let thread =
            std::thread::Builder::new().name("feed".to_owned()).spawn(move || hub.run())?;
        Ok(Self {
            shared,
            hub_thread: Mutex::new(Some(thread)),
            requests: OnceLock::new(),
            start_lock: Mutex::new(()),
            watchers: Arc::default(),
        })
    }

    /// The observer that publishes the cache's changes.
    pub(crate) fn observer(&self) -> Arc<FeedObserver> {
        Arc::new(FeedObserver(self.shared.clone()))
    }

    /// Publishes an event without waiting for any subscriber. Encoding the event takes less than a microsecond.
    pub fn publish(&self, event: &EventRef<'_>) {
        self.shared.publish(event, OBJECT_PRIORITY, 0);
    }

    /// Publishes an event with the given delivery `priority`. The event expires after `ttl_ms` milliseconds, or never if `ttl_ms` is 0.
    pub fn publish_with(&self, event: &EventRef<'_>, priority: u8, ttl_ms: u32) {
        self.shared.publish(event, priority, ttl_ms);
    }

    /// Publishes the node's statistics. They replace older ones that have not been sent yet.
    pub fn publish_stats(&self, stats: &Stats) {
        self.shared.publish_stats(stats);
    }

    /// Whether any WebSocket subscriber or server-sent event stream is connected.
    pub(crate) fn has_subscribers(&self) -> bool {
        self.shared.seats.in_use() > 0 || self.shared.head.receiver_count() > 0
    }

    /// Returns the encoder that converts events to the subscribers' wire formats.
    pub(crate) fn encoder(&self) -> &EventEncoder {
        &self.shared.event_encoder
    }

    /// The manager that negotiates encodings with subscribers, and counts fallbacks to JSON.
    pub(crate) fn fallback(&self) -> &FallbackManager {
        &self.shared.fallback
    }

    /// Statistics of the feed.
    pub fn stats(&self) -> FeedStats {
        let event_count = |feed: &Arc<Self>| feed.shared.counters.events.load(Ordering::Relaxed);
        FeedStats {
            request_watchers: self.watchers.count() as u64,
            request_events: self.requests.get().map_or(0, event_count),
            ..self.shared.stats_snapshot()
        }
    }

    /// Asks all subscribers to reconnect later, and ends the thread.
    pub fn stop(&self) {
        self.shared.is_stopping.store(true, Ordering::Release);
        self.shared.head.send_modify(|_| {});
        self.shared.wake();
        drop(self.start_lock.lock());
        if let Some(requests) = self.requests.get() {
            requests.stop();
        }
        if let Some(thread) = self.hub_thread.lock().take()
            && thread.join().is_err()
        {
            tracing::error!("the feed's thread panicked");
        }
    }
}

/// Events read from the feed's ring buffer.
pub(crate) struct EventBatch {
    pub(crate) slots: Vec<Arc<EventSlot>>,
    /// The offset at which the next read starts.
    pub(crate) next_offset: u64,
    /// The missed offsets as `(requested, oldest retained)`, if the first requested events were already dropped from the buffer.
    pub(crate) gap: Option<(u64, u64)>,
}

impl Feed {
    /// Reads up to `max_events` events from the ring buffer, starting at the offset `cursor`.
    pub(crate) fn read(&self, cursor: u64, max_events: usize) -> EventBatch {
        let ring = self.shared.ring.read();
        let oldest_offset = ring.oldest_offset();
        let gap = (cursor < oldest_offset).then_some((cursor, oldest_offset));
        let start = cursor.max(oldest_offset);
        let slots: Vec<_> = ring.iter_from(start).take(max_events).cloned().collect();
        let next_offset = start + slots.len() as u64;
        if gap.is_some() {
            count(&self.shared.counters.gaps, 1);
        }
        EventBatch { slots, next_offset, gap }
    }

    /// Returns the node's latest statistics, or `None` if the caller already has them or they have expired. `seen_version` is the version
    /// number that the caller last saw, and this call updates it.
    pub(crate) fn newer_stats(&self, seen_version: &mut u64) -> Option<Arc<EventSlot>> {
        let version = self.shared.stats_version.load(Ordering::Acquire);
        if version == *seen_version {
            return None;
        }
        *seen_version = version;
        let slot = self.shared.stats.lock().clone()?;
        slot.expires_ms.is_none_or(|expires_ms| now_ms() < expires_ms).then_some(slot)
    }

    /// A receiver that is notified when there are new events or statistics.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.shared.head.subscribe()
    }

    /// Whether the node is about to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.is_stopping.load(Ordering::Acquire)
    }

    /// Returns the offset (sequence number) that the next published event will get.
    pub(crate) fn next_offset(&self) -> u64 {
        self.shared.ring.read().next_offset()
    }

    /// Returns the feed's start time in Unix milliseconds. Event offsets begin again at each restart, so an offset is valid only together
    /// with this value.
    pub(crate) fn epoch(&self) -> u64 {
        self.shared.epoch
    }

    /// Returns the feed's configured limits.
    pub(crate) fn limits(&self) -> &FeedLimits {
        &self.shared.limits
    }

    /// Reserves capacity for one server-sent event stream, until the returned guard is dropped. Returns `None` if the stream limit is
    /// reached.
    pub(crate) fn reserve_stream(&self) -> Option<StreamPermit> {
        let max_streams = self.shared.limits.max_streams as u64;
        let try_increment = |in_use: u64| (in_use < max_streams).then_some(in_use + 1);
        let streams = &self.shared.counters.open_streams;
        if streams.try_update(Ordering::AcqRel, Ordering::Acquire, try_increment).is_err() {
            count(&self.shared.counters.refused_streams, 1);
            return None;
        }
        Some(StreamPermit(self.shared.clone()))
    }

    pub(crate) fn node(&self) -> &str {
        &self.shared.node
    }

    /// Reserves capacity for a subscriber from `address`, which will receive the events published from now on. Returns `Ok(None)` if a
    /// subscriber limit is reached or the feed is stopping.
    ///
    /// # Errors
    /// The filter is invalid.
    pub fn reserve(
        &self,
        subscription: &Subscribe,
        address: Option<IpAddr>,
    ) -> Result<Option<Reserved>, BadFilter> {
        Ok(self.reserve_for(Filter::of(subscription)?, address))
    }

    /// Reserves capacity for a subscriber from `address`, whose `filter` is already validated. Returns `None` if a subscriber limit is
    /// reached or the feed is stopping.
    pub(crate) fn reserve_for(&self, filter: Filter, address: Option<IpAddr>) -> Option<Reserved> {
        if self.is_stopping() {
            return None;
        }
        let start_offset = self.next_offset();
        self.shared.seats.reserve(address).map(|seat| Reserved { filter, start_offset, seat })
    }

    /// Hands a subscriber over to the feed's thread.
    pub fn join(&self, reservation: Reserved, subscriber: Subscriber) {
        let Reserved { filter, start_offset, seat } = reservation;
        // This queue is bounded by the subscriber limit, because every entry holds a reservation.
        if let Some(join_queue) = self.shared.join_queue.lock().as_mut() {
            join_queue.push(JoiningSubscriber { subscriber, filter, start_offset, seat });
        }
        self.shared.wake();
    }
}

/// A guard from [`Feed::reserve_stream`] that counts one event stream against the stream limit until it is dropped.
pub(crate) struct StreamPermit(Arc<FeedState>);

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.0.counters.open_streams.fetch_sub(1, Ordering::Relaxed);
    }
}
