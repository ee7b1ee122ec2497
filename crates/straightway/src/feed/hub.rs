//! The feed's thread: sends new events to all subscribers and reads their commands.
//!
//! The thread delivers events in rounds, called passes. A pass serves the subscribers in small groups and polls the sockets between groups.
//! A subscriber whose socket is full is skipped, and continues from its cursor once the socket is writable. Subscribers with the same
//! cursor and filter share one batch of frames ([`Burst`]), built once per pass. A small batch is copied into one shared buffer, because
//! that is cheaper than writing many small slices.
//!
//! The first event after an idle period is written immediately. Later delivery rounds are at least `flush_window` apart, so that the events
//! in between are batched into one write.
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};
use straightway_buffer::{Reason, SharedPacket};
use straightway_codec::Stamp;
use straightway_codec::event::{Gap, GapReason, Kind, OnLag};
use straightway_codec::ws::{CloseCode, Opcode};

use super::conn::{SubscriberConnection, WriteProgress};
use super::counts::count;
use super::ring::{EventEncoding, EventSlot};
use super::seats::TokenValidity;
use super::state::FeedState;
use super::view::{FilterTable, RingView};
use crate::clock::now_ms;

/// The poll token of the waker that interrupts the feed's event loop. All other poll tokens are indexes of connections.
pub(super) const WAKE: Token = Token(usize::MAX);
/// Interval at which the timeouts of all subscribers are checked.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of subscribers served before the sockets are polled again.
const MAX_SUBSCRIBERS_PER_STEP: usize = 128;
/// Maximum number of events in one write.
const BURST_EVENTS: usize = 64;
/// Maximum number of bytes in one write, unless a single event is longer.
const BURST_BYTES: usize = 64 * 1024;
/// A batch of frames of at most this many bytes is copied into one contiguous buffer before it is written.
const FLATTEN_BYTES: usize = 16 * 1024;
/// Maximum number of consecutive writes to one subscriber.
const MAX_CONSECUTIVE_BURSTS: usize = 16;
/// Maximum number of urgent events, such as purges, that a lagging subscriber may receive out of order, ahead of its backlog.
const MAX_URGENT_AHEAD: usize = 32;
/// Timeout for receiving the rest of a subscriber's message, as a number of [`SWEEP_INTERVAL`] intervals.
const MESSAGE_TIMEOUT_SWEEPS: u16 = 10;
/// The timeout for the WebSocket closing handshakes at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the feed's thread.
pub(super) struct FeedHub {
    pub(super) shared: Arc<FeedState>,
    pub(super) poll: Poll,
    pub(super) conns: Vec<Option<Box<SubscriberConnection>>>,
    pub(super) free_indexes: Vec<usize>,
    pub(super) filters: FilterTable,
    pub(super) view: RingView,
    /// The index of the next connection to serve in the current delivery round over all subscribers. `None` between rounds.
    pass_cursor: Option<usize>,
    last_pass: Instant,
    /// Whether new events have arrived that need another delivery round over all subscribers.
    has_new_events: bool,
    bursts: Vec<Burst>,
    /// The indexes of connections that still had work when they reached the limit on consecutive reads or writes. They are served again in
    /// the next iteration of the event loop.
    pub(super) rescheduled: Vec<usize>,
    pub(super) scratch: Vec<u8>,
    next_sweep: Instant,
    pub(super) drain_deadline: Option<Instant>,
}

/// A batch of encoded events for one write. Subscribers with the same position (`start_offset`), filter and encoding share the batch.
struct Burst {
    start_offset: u64,
    filter_index: u32,
    encoding: EventEncoding,
    end_offset: u64,
    frames: Vec<SharedPacket>,
    event_count: u64,
    bytes: u64,
    /// The earliest time at which one of the events expires, in milliseconds since the Unix epoch.
    expires_ms: Option<u64>,
}

impl FeedHub {
    pub(super) fn new(shared: Arc<FeedState>, poll: Poll) -> Self {
        let now = Instant::now();
        Self {
            shared,
            poll,
            conns: Vec::new(),
            free_indexes: Vec::new(),
            filters: FilterTable::default(),
            view: RingView::default(),
            pass_cursor: None,
            last_pass: now,
            has_new_events: false,
            bursts: Vec::new(),
            rescheduled: Vec::new(),
            scratch: vec![0; 16 * 1024],
            next_sweep: now + SWEEP_INTERVAL,
            drain_deadline: None,
        }
    }

    /// Runs until the feed is stopped and its subscribers are gone.
    pub(super) fn run(mut self) {
        let mut events = Events::with_capacity(1024);
        // Whether a sweep has run since the last wake-up and found no subscriber. A new subscriber and the stop both wake the thread.
        let mut is_idle = false;
        loop {
            let timeout = if is_idle { None } else { Some(self.poll_timeout()) };
            if let Err(error) = self.poll.poll(&mut events, timeout)
                && error.kind() != io::ErrorKind::Interrupted
            {
                tracing::error!(%error, "polling the feed's sockets failed; the feed stops");
                return;
            }
            if std::mem::take(&mut is_idle) {
                self.next_sweep = Instant::now() + SWEEP_INTERVAL;
            }
            for event in &events {
                let Token(index) = event.token();
                if event.token() == WAKE {
                    self.has_new_events |=
                        self.shared.is_wake_pending.swap(false, Ordering::AcqRel);
                    continue;
                }
                if event.is_writable()
                    && let Some(Some(conn)) = self.conns.get_mut(index)
                {
                    conn.is_write_blocked = false;
                    self.serve(index);
                }
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    self.read_messages(index);
                }
            }
            for index in std::mem::take(&mut self.rescheduled) {
                self.read_messages(index);
            }
            self.accept_subscribers();
            self.step();
            let now = Instant::now();
            if now >= self.next_sweep {
                self.next_sweep = now + SWEEP_INTERVAL;
                is_idle = self.is_empty();
                self.sweep();
            }
            if self.drain_if_stopping(now) {
                return;
            }
        }
    }

    /// Returns the poll timeout: the time until the next delivery round or timeout check.
    fn poll_timeout(&self) -> Duration {
        let now = Instant::now();
        if self.pass_cursor.is_some() || !self.rescheduled.is_empty() {
            return Duration::ZERO;
        }
        let until_sweep = self.next_sweep.saturating_duration_since(now);
        if self.has_new_events {
            let next_pass = self.last_pass + self.shared.limits.flush_window;
            return next_pass.saturating_duration_since(now).min(until_sweep);
        }
        if self.drain_deadline.is_some() { Duration::from_millis(10) } else { until_sweep }
    }

    /// Starts a delivery round over all subscribers if one is due, and serves the next batch of subscribers in the current round.
    fn step(&mut self) {
        if self.pass_cursor.is_none() {
            let is_due = self.last_pass.elapsed() >= self.shared.limits.flush_window;
            if !self.has_new_events || !is_due {
                return;
            }
            self.has_new_events = false;
            self.pass_cursor = Some(0);
        }
        let Some(start) = self.pass_cursor else { return };
        self.catch_up();
        let end = (start + MAX_SUBSCRIBERS_PER_STEP).min(self.conns.len());
        for index in start..end {
            self.serve(index);
        }
        self.pass_cursor = (end < self.conns.len()).then_some(end);
        if self.pass_cursor.is_none() {
            self.last_pass = Instant::now();
        }
    }

    /// Copies newly published events from the shared ring buffer into this thread's view.
    pub(super) fn catch_up(&mut self) {
        if self.view.catch_up(&self.shared.ring.read()) {
            self.bursts.clear();
            self.filters.forget_before(self.view.oldest_offset());
        }
    }

    /// Sends new events to a subscriber until it has all of them or its socket is full.
    fn serve(&mut self, index: usize) {
        let Some(mut conn) = self.conns.get_mut(index).and_then(Option::take) else { return };
        let outcome = self.send_pending(&mut conn);
        self.reinsert_or_remove(index, conn, outcome);
    }

    pub(super) fn reinsert_or_remove(
        &mut self,
        index: usize,
        conn: Box<SubscriberConnection>,
        outcome: io::Result<()>,
    ) {
        match outcome {
            Ok(()) if !conn.is_closed() => self.conns[index] = Some(conn),
            Ok(()) => self.remove_subscriber(index, *conn),
            Err(error) => {
                tracing::debug!(%error, "a subscriber is gone");
                self.remove_subscriber(index, *conn);
            }
        }
    }

    fn remove_subscriber(&mut self, index: usize, mut conn: SubscriberConnection) {
        drop(self.poll.registry().deregister(&mut conn.socket));
        self.filters.release(conn.filter_index);
        self.free_indexes.push(index);
    }

    pub(super) fn send_pending(&mut self, conn: &mut SubscriberConnection) -> io::Result<()> {
        for _ in 0..MAX_CONSECUTIVE_BURSTS {
            if conn.is_write_blocked {
                return Ok(());
            }
            if (!conn.is_queue_empty() || conn.closing.is_some())
                && conn.flush()? == WriteProgress::Partial
            {
                return Ok(());
            }
            if conn.closing.is_some() {
                return Ok(());
            }
            if self.handle_lag(conn)? || self.send_urgent_ahead(conn)? {
                continue;
            }
            if conn.cursor < self.view.next_offset() {
                self.send_burst(conn)?;
            } else {
                conn.max_lag = self.shared.limits.max_lag;
                if !self.send_stats(conn)? {
                    return Ok(());
                }
            }
        }
        // The subscriber has used up its writes for this turn and may still have a backlog. Serve the others before continuing with it.
        self.reschedule(conn);
        Ok(())
    }

    /// Queues `conn` to be served again in the next iteration of the event loop.
    pub(super) fn reschedule(&mut self, conn: &mut SubscriberConnection) {
        if !std::mem::replace(&mut conn.is_rescheduled, true) {
            self.rescheduled.push(conn.index);
        }
    }

    /// Handles a subscriber that is too far behind, or whose next event is no longer buffered. Depending on its `on_lag` option, the
    /// subscriber is disconnected, or skips ahead and is notified of the missed events. Returns `false` if the subscriber is keeping up.
    fn handle_lag(&mut self, conn: &mut SubscriberConnection) -> io::Result<bool> {
        let oldest_offset = self.view.oldest_offset();
        let next_offset = self.view.next_offset();
        let is_lagging = next_offset.saturating_sub(conn.cursor) > conn.max_lag;
        if conn.cursor >= oldest_offset && !is_lagging {
            return Ok(false);
        }
        if conn.on_lag == OnLag::Disconnect {
            count(&self.shared.counters.lagging_closed, 1);
            conn.close(CloseCode::Lagging, &format!("you are behind; resume from {}", conn.cursor));
            return Ok(true);
        }
        // Skip ahead until the backlog is half of `max_lag`. If it were cut only to `max_lag`, the next event would exceed the limit again.
        let half_max_lag = self.shared.limits.max_lag / 2;
        let resume_offset = if is_lagging {
            oldest_offset.max(next_offset.saturating_sub(half_max_lag))
        } else {
            oldest_offset
        };
        self.send_gap(conn, resume_offset, GapReason::Lagging)?;
        Ok(true)
    }

    pub(super) fn send_gap(
        &self,
        conn: &mut SubscriberConnection,
        resume_offset: u64,
        reason: GapReason,
    ) -> io::Result<()> {
        let gap = Gap { from: conn.cursor, to: resume_offset, reason };
        count(&self.shared.counters.gaps, 1);
        conn.cursor = resume_offset;
        let event_encoder = &self.shared.event_encoder;
        let stamp = Stamp { offset: resume_offset, time_us: now_ms() * 1000, ..Stamp::default() };
        let message = event_encoder.encoder.encode(stamp, &gap).map_err(io::Error::other)?;
        let slot =
            EventSlot::new(message, Kind::Gap, self.shared.started_at.elapsed(), event_encoder);
        let slot = slot.map_err(io::Error::other)?;
        conn.queue_frame(slot.frame(conn.event_encoding(), event_encoder).clone())
    }

    /// Queues the next urgent event, such as a purge, ahead of a lagging subscriber's backlog. Ignores the subscriber's next
    /// [`BURST_EVENTS`] events, because they will be delivered soon anyway. Returns `true` if an urgent event was found, even if the
    /// subscriber's filter rejected it.
    fn send_urgent_ahead(&mut self, conn: &mut SubscriberConnection) -> io::Result<bool> {
        let burst_end = conn.cursor + BURST_EVENTS as u64;
        if self.view.next_offset() <= burst_end || conn.early_offsets.len() == MAX_URGENT_AHEAD {
            return Ok(false);
        }
        let search_offset = burst_end.max(conn.last_urgent_offset);
        let Some(slot) = self.view.urgent_after(search_offset).cloned() else { return Ok(false) };
        conn.last_urgent_offset = slot.offset;
        if !conn.early_offsets.contains(&slot.offset)
            && self.filters.accepts(conn.filter_index, &slot)
        {
            conn.early_offsets.push(slot.offset);
            count(&self.shared.counters.sent_out_of_order, 1);
            let event_encoder = &self.shared.event_encoder;
            let urgent_slot = slot.out_of_order_copy(event_encoder).map_err(io::Error::other)?;
            conn.queue_frame(urgent_slot.frame(conn.event_encoding(), event_encoder).clone())?;
        }
        Ok(true)
    }

    fn send_burst(&mut self, conn: &mut SubscriberConnection) -> io::Result<()> {
        let start_offset = conn.cursor;
        let filter_index = conn.filter_index;
        let encoding = conn.event_encoding();
        // A subscriber that received an urgent event out of order needs its own batch, which omits that event. It can share batches again
        // once its cursor has passed the event.
        conn.early_offsets.retain(|offset| *offset >= start_offset);
        let needs_own_burst = !conn.early_offsets.is_empty();
        let is_reusable = |burst: &Burst| {
            (burst.start_offset, burst.filter_index, burst.encoding)
                == (start_offset, filter_index, encoding)
                && burst.expires_ms.is_none_or(|expires_ms| now_ms() < expires_ms)
        };
        let cached_index =
            if needs_own_burst { None } else { self.bursts.iter().position(is_reusable) };
        let own_burst;
        let burst = if let Some(cached_index) = cached_index {
            &self.bursts[cached_index]
        } else {
            let burst = self.build_burst(start_offset, filter_index, encoding, &conn.early_offsets);
            if needs_own_burst {
                own_burst = burst;
                &own_burst
            } else {
                if self.bursts.len() == 64 {
                    self.bursts.clear();
                }
                self.bursts.push(burst);
                let Some(burst) = self.bursts.last() else { return Ok(()) };
                burst
            }
        };
        conn.cursor = burst.end_offset;
        let counters = &self.shared.counters;
        match &burst.frames[..] {
            [] => return Ok(()),
            [frame] => conn.send(frame)?,
            frames => conn.send_all(frames)?,
        };
        count(&counters.writes, 1);
        count(&counters.deliveries, burst.event_count);
        count(&counters.sent_bytes, burst.bytes);
        Ok(())
    }

    /// Builds the batch for one write from the events that `filter_index` accepts, beginning at the offset `start_offset`. Skips expired
    /// events, and the offsets in `early_offsets`, which were already sent out of order.
    fn build_burst(
        &mut self,
        start_offset: u64,
        filter_index: u32,
        encoding: EventEncoding,
        early_offsets: &[u64],
    ) -> Burst {
        let mut burst = Burst {
            start_offset,
            filter_index,
            encoding,
            end_offset: start_offset,
            frames: Vec::new(),
            event_count: 0,
            bytes: 0,
            expires_ms: None,
        };
        let now_ms = now_ms();
        let mut bytes = 0;
        for slot in self.view.iter_from(start_offset) {
            let was_sent_early = early_offsets.contains(&slot.offset);
            let is_expired = slot.expires_ms.is_some_and(|expires_ms| now_ms >= expires_ms);
            if is_expired {
                count(&self.shared.counters.expired_events, 1);
            }
            if !was_sent_early && !is_expired && self.filters.accepts(filter_index, slot) {
                let frame = slot.frame(encoding, &self.shared.event_encoder);
                if burst.event_count > 0 && bytes + frame.len() > BURST_BYTES {
                    break;
                }
                bytes += frame.len();
                burst.expires_ms = [burst.expires_ms, slot.expires_ms].into_iter().flatten().min();
                burst.frames.push(frame.clone());
                burst.event_count += 1;
            }
            burst.end_offset = slot.offset + 1;
            if burst.frames.len() == BURST_EVENTS {
                break;
            }
        }
        burst.bytes = bytes as u64;
        if burst.frames.len() > 1 && bytes <= FLATTEN_BYTES {
            self.flatten(&mut burst.frames, bytes);
        }
        burst
    }

    fn flatten(&self, frames: &mut Vec<SharedPacket>, total_len: usize) {
        // If the pool has no buffer to merge the frames into, leave them separate. They can still be written that way.
        let Ok(mut buffer) = self.shared.event_encoder.pool().acquire(total_len) else {
            return;
        };
        for frame in &*frames {
            buffer.fill_from(frame, Reason::Gather);
        }
        *frames = vec![buffer.share()];
    }

    /// Sends the node's latest statistics if the subscriber does not have them yet. Returns `false` if there was nothing to send.
    fn send_stats(&mut self, conn: &mut SubscriberConnection) -> io::Result<bool> {
        let version = self.shared.stats_version.load(Ordering::Acquire);
        if conn.stats_version == version {
            return Ok(false);
        }
        let Some(slot) = self.shared.stats.lock().clone() else { return Ok(false) };
        if slot.offset > conn.cursor {
            // The subscriber must receive all earlier events before these statistics. Request another delivery round to send those events.
            self.has_new_events = true;
            return Ok(false);
        }
        conn.stats_version = version;
        if !self.filters.accepts_kind(conn.filter_index, Kind::Stats) {
            return Ok(false);
        }
        if slot.expires_ms.is_some_and(|expires_ms| now_ms() >= expires_ms) {
            count(&self.shared.counters.expired_events, 1);
            return Ok(false);
        }
        let frame = slot.frame(conn.event_encoding(), &self.shared.event_encoder);
        count(&self.shared.counters.writes, 1);
        count(&self.shared.counters.deliveries, 1);
        count(&self.shared.counters.sent_bytes, frame.len() as u64);
        conn.send(frame)?;
        Ok(true)
    }

    /// Checks the time limits of all subscribers, once a second.
    fn sweep(&mut self) {
        let limits = self.shared.limits;
        let to_secs = |time: Duration| u16::try_from(time.as_secs().max(1)).unwrap_or(u16::MAX);
        let heartbeat_secs = to_secs(limits.heartbeat);
        let pong_timeout_secs = to_secs(limits.pong_timeout);
        let max_budget = self.max_command_budget();
        let budget_refill = u16::try_from(limits.commands_per_second).unwrap_or(u16::MAX).max(1);
        let next_offset = self.view.next_offset();
        if self.is_empty() {
            // There are no subscribers, so release this thread's copy of the events and the cached batches.
            self.view = RingView::default();
            self.bursts.clear();
        }
        for index in 0..self.conns.len() {
            let Some(mut conn) = self.conns[index].take() else { continue };
            conn.command_budget = conn.command_budget.saturating_add(budget_refill).min(max_budget);
            conn.idle_secs = conn.idle_secs.saturating_add(1);
            conn.partial_message_secs = if conn.reader.is_under_way() {
                conn.partial_message_secs.saturating_add(1)
            } else {
                0
            };
            let outcome = if let Some(closing) = &mut conn.closing {
                closing.sweeps_left = closing.sweeps_left.saturating_sub(1);
                if closing.sweeps_left == 0 { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
            } else if conn.seat.permit.as_ref().is_some_and(TokenValidity::is_revoked) {
                conn.close(CloseCode::Policy, "the token was withdrawn");
                self.send_pending(&mut conn)
            } else if conn.partial_message_secs > MESSAGE_TIMEOUT_SWEEPS {
                count(&self.shared.counters.violations, 1);
                conn.close(CloseCode::Policy, "the message took too long to arrive");
                self.send_pending(&mut conn)
            } else if conn.is_ping_sent
                && conn.idle_secs >= heartbeat_secs.saturating_add(pong_timeout_secs)
            {
                count(&self.shared.counters.ping_timeouts, 1);
                conn.close(CloseCode::Silent, "no answer to a ping");
                self.send_pending(&mut conn)
            } else if !conn.is_ping_sent && conn.idle_secs >= heartbeat_secs {
                conn.is_ping_sent = true;
                // The ping carries the offset of the feed's next event, which subscribers may use or ignore.
                conn.queue(Opcode::Ping, &next_offset.to_le_bytes())
                    .and_then(|()| self.send_pending(&mut conn))
            } else {
                Ok(())
            };
            self.reinsert_or_remove(index, conn, outcome);
        }
    }

    pub(super) fn max_command_budget(&self) -> u16 {
        u16::try_from(self.shared.limits.commands_per_second.saturating_mul(2)).unwrap_or(u16::MAX)
    }

    /// Closes all connections once the feed is stopped. Returns `true` when all have closed or the shutdown timeout has expired.
    fn drain_if_stopping(&mut self, now: Instant) -> bool {
        if !self.shared.is_stopping.load(Ordering::Acquire) {
            return false;
        }
        let Some(deadline) = self.drain_deadline else {
            self.drain_deadline = Some(now + DRAIN_TIMEOUT);
            for index in 0..self.conns.len() {
                let Some(mut conn) = self.conns[index].take() else { continue };
                // Suggest a different reconnect delay to each subscriber, so that they do not all reconnect at once.
                let delay_ms = 500 + index * 37 % 5000;
                conn.close(
                    CloseCode::Restart,
                    &format!("the node stops; come back in {delay_ms} ms"),
                );
                let outcome = self.send_pending(&mut conn);
                self.reinsert_or_remove(index, conn, outcome);
            }
            return self.is_empty();
        };
        now >= deadline || self.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.free_indexes.len() == self.conns.len()
    }
}

/// Closes the queue of new subscribers when the feed's thread ends, even by a panic. This disconnects the queued subscribers and any that
/// arrive later.
impl Drop for FeedHub {
    fn drop(&mut self) {
        drop(self.shared.join_queue.lock().take());
    }
}
