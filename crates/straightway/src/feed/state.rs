//! The state that publishers, the feed's thread and event streams share.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use straightway_codec::event::{Event, EventRef, Kind, Stats};
use straightway_codec::{FallbackManager, Stamp, TypeRegistry, WireType};
use tokio::sync::watch;

use super::counts::{FeedCounters, FeedStats, count};
use super::limits::FeedLimits;
use super::request::RequestEvent;
use super::ring::{EventEncoder, EventRing, EventSlot, FinishedRequest, SlotContent};
use super::seats::SubscriberLimiter;
use super::subscriber::JoiningSubscriber;
use crate::clock::{now_ms, now_us};

/// The node's statistics expire after this time, in milliseconds.
const STATS_TTL_MS: u32 = 10_000;

/// The feed's shared state: the ring buffer of events, the encoder, the subscriber limits and the counters.
#[derive(Debug)]
pub(super) struct FeedState {
    pub(super) node: String,
    pub(super) epoch: u64,
    pub(super) limits: FeedLimits,
    pub(super) event_encoder: EventEncoder,
    pub(super) registry: TypeRegistry,
    pub(super) fallback: FallbackManager,
    pub(super) ring: RwLock<EventRing>,
    /// The node's newest statistics. Older ones are not kept.
    pub(super) stats: Mutex<Option<Arc<EventSlot>>>,
    pub(super) stats_version: AtomicU64,
    /// Signals each new event to the server-sent event streams, which then read the ring buffer directly.
    pub(super) head: watch::Sender<u64>,
    pub(super) waker: mio::Waker,
    pub(super) is_wake_pending: AtomicBool,
    pub(super) is_stopping: AtomicBool,
    /// New subscribers waiting for the feed's thread to add them. `None` once that thread has ended.
    pub(super) join_queue: Mutex<Option<Vec<JoiningSubscriber>>>,
    pub(super) seats: Arc<SubscriberLimiter>,
    pub(super) counters: FeedCounters,
    pub(super) started_at: Instant,
}

impl FeedState {
    /// Wakes the feed's thread, unless a wake-up is already pending.
    pub(super) fn wake(&self) {
        if !self.is_wake_pending.swap(true, Ordering::AcqRel)
            && let Err(error) = self.waker.wake()
        {
            tracing::warn!(%error, "the feed's thread could not be woken");
        }
    }

    /// Encodes `event`, appends it to the ring buffer and wakes the readers. Never waits for a subscriber.
    pub(super) fn publish(&self, event: &EventRef<'_>, priority: u8, ttl_ms: u32) {
        let mut ring = self.ring.write();
        let offset = ring.next_offset();
        let stamp = Stamp { priority, ttl_ms, offset, time_us: now_us() };
        let message =
            self.event_encoder.encoder.encode_as::<Event, _>(stamp, event.size_hint(), event);
        let slot = message.and_then(|message| {
            EventSlot::new(message, event.kind, self.started_at.elapsed(), &self.event_encoder)
        });
        match slot {
            Ok(slot) => ring.push(Arc::new(slot), &self.event_encoder),
            Err(error) => {
                let key = crate::shown::redacted_key(event.key);
                return tracing::warn!(%error, key = &*key, "an event could not be published");
            }
        }
        drop(ring);
        self.notify_readers(offset);
    }

    /// Appends a request event without encoding it. Encoding is deferred to the first reader, to keep that work off the network thread.
    pub(super) fn publish_request(&self, event: RequestEvent) {
        let request =
            Box::new(FinishedRequest { timestamp: now_ms(), node: self.node.clone(), event });
        let published_at = self.started_at.elapsed();
        let mut ring = self.ring.write();
        let offset = ring.next_offset();
        ring.push(
            Arc::new(EventSlot::unencoded(
                offset,
                SlotContent::Request(request),
                published_at,
                &self.event_encoder,
            )),
            &self.event_encoder,
        );
        drop(ring);
        self.notify_readers(offset);
    }

    /// Counts a new event, and wakes its readers.
    fn notify_readers(&self, offset: u64) {
        count(&self.counters.events, 1);
        self.head.send_if_modified(|head| {
            *head = offset + 1;
            self.head.receiver_count() > 0
        });
        if self.seats.in_use() > 0 {
            self.wake();
        }
    }

    pub(super) fn publish_stats(&self, stats: &Stats) {
        // Statistics do not consume an offset. Stamp them with the next event's offset, so that a subscriber gets them only after all
        // earlier events.
        let offset = self.ring.read().next_offset();
        let stamp = Stamp { priority: 0, ttl_ms: STATS_TTL_MS, offset, time_us: now_us() };
        let message = self.event_encoder.encoder.encode(stamp, stats);
        match message.and_then(|message| {
            EventSlot::new(message, Kind::Stats, self.started_at.elapsed(), &self.event_encoder)
        }) {
            Ok(slot) => *self.stats.lock() = Some(Arc::new(slot)),
            Err(error) => {
                return tracing::warn!(%error, "the node's statistics could not be published");
            }
        }
        self.stats_version.fetch_add(1, Ordering::AcqRel);
        self.head.send_modify(|_| {});
        if self.seats.in_use() > 0 {
            self.wake();
        }
    }

    pub(super) fn stats_snapshot(&self) -> FeedStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        let (history_events, history_bytes, head) = {
            let ring = self.ring.read();
            (ring.len() as u64, ring.bytes() as u64, ring.next_offset())
        };
        let fallback = self.fallback.stats();
        FeedStats {
            subscribers: self.seats.in_use() as u64,
            streams: read(&counters.open_streams),
            head,
            events: read(&counters.events),
            history_events,
            history_bytes,
            accepted: read(&self.seats.accepted),
            refused: read(&self.seats.refused) + read(&counters.refused_streams),
            deliveries: read(&counters.deliveries),
            sent_bytes: read(&counters.sent_bytes),
            writes: read(&counters.writes),
            gaps: read(&counters.gaps),
            expired: read(&counters.expired_events),
            overtaken: read(&counters.sent_out_of_order),
            lagging_closed: read(&counters.lagging_closed),
            violations: read(&counters.violations),
            silent: read(&counters.ping_timeouts),
            json_encoded: read(&self.event_encoder.json_count),
            deflated: read(&self.event_encoder.deflate_count),
            zstd_encoded: read(&self.event_encoder.zstd_count),
            fallbacks: fallback.no_offer + fallback.peer_lacks_rkyv + fallback.invalid_payload,
            fallbacks_recovered: fallback.recovered,
            ..FeedStats::default()
        }
    }
}

const _: () = assert!(
    Stats::VERSION == 1 && Event::VERSION == 1,
    "the greeting has to list the versions once there are several"
);
