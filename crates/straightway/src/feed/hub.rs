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
use super::seats::FeedPermit;
use super::state::FeedState;
use super::view::{FilterTable, RingView};
use crate::clock::now_ms;

/// The token of the waker. All other tokens are indexes of connections.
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
    pub(super) free: Vec<usize>,
    pub(super) filters: FilterTable,
    pub(super) view: RingView,
    /// The index of the next connection to serve in the current delivery round over all subscribers. `None` between rounds.
    pass: Option<usize>,
    last_pass: Instant,
    /// Whether new events have arrived that need another delivery round over all subscribers.
    dirty: bool,
    bursts: Vec<Burst>,
    /// The indexes of connections that still had work when they reached the limit on consecutive reads or writes. They are served again in
    /// the next iteration of the event loop.
    pub(super) talkative: Vec<usize>,
    pub(super) scratch: Vec<u8>,
    next_sweep: Instant,
    pub(super) drained_by: Option<Instant>,
}

/// A batch of encoded events for one write. Subscribers with the same position (`start`), filter and encoding share the batch.
struct Burst {
    start: u64,
    filter: u32,
    form: EventEncoding,
    end: u64,
    frames: Vec<SharedPacket>,
    events: u64,
    bytes: u64,
    /// The earliest time at which one of the events expires, in milliseconds since the Unix epoch.
    until: Option<u64>,
}

impl FeedHub {
    pub(super) fn new(shared: Arc<FeedState>, poll: Poll) -> Self {
        let now = Instant::now();
        Self {
            shared,
            poll,
            conns: Vec::new(),
            free: Vec::new(),
            filters: FilterTable::default(),
            view: RingView::default(),
            pass: None,
            last_pass: now,
            dirty: false,
            bursts: Vec::new(),
            talkative: Vec::new(),
            scratch: vec![0; 16 * 1024],
            next_sweep: now + SWEEP_INTERVAL,
            drained_by: None,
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
                    self.dirty |= self.shared.woken.swap(false, Ordering::AcqRel);
                    continue;
                }
                if event.is_writable()
                    && let Some(Some(conn)) = self.conns.get_mut(index)
                {
                    conn.blocked = false;
                    self.serve(index);
                }
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    self.read_messages(index);
                }
            }
            for index in std::mem::take(&mut self.talkative) {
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
            if self.is_drained(now) {
                return;
            }
        }
    }

    /// Returns the poll timeout: the time until the next delivery round or timeout check.
    fn poll_timeout(&self) -> Duration {
        let now = Instant::now();
        if self.pass.is_some() || !self.talkative.is_empty() {
            return Duration::ZERO;
        }
        let sweep = self.next_sweep.saturating_duration_since(now);
        if self.dirty {
            let due = self.last_pass + self.shared.limits.flush_window;
            return due.saturating_duration_since(now).min(sweep);
        }
        if self.drained_by.is_some() { Duration::from_millis(10) } else { sweep }
    }

    /// Starts a delivery round over all subscribers if one is due, and serves the next batch of subscribers in the current round.
    fn step(&mut self) {
        if self.pass.is_none() {
            let due = self.last_pass.elapsed() >= self.shared.limits.flush_window;
            if !self.dirty || !due {
                return;
            }
            self.dirty = false;
            self.pass = Some(0);
        }
        let Some(at) = self.pass else { return };
        self.catch_up();
        let end = (at + MAX_SUBSCRIBERS_PER_STEP).min(self.conns.len());
        for index in at..end {
            self.serve(index);
        }
        self.pass = (end < self.conns.len()).then_some(end);
        if self.pass.is_none() {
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
        let outcome = self.pump(&mut conn);
        self.put_back(index, conn, outcome);
    }

    pub(super) fn put_back(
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
        self.filters.release(conn.filter);
        self.free.push(index);
    }

    pub(super) fn pump(&mut self, conn: &mut SubscriberConnection) -> io::Result<()> {
        for _ in 0..MAX_CONSECUTIVE_BURSTS {
            if conn.blocked {
                return Ok(());
            }
            if (!conn.is_queue_empty() || conn.closing.is_some())
                && conn.flush()? == WriteProgress::Some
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
                conn.may_lag = self.shared.limits.max_lag;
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
        if !std::mem::replace(&mut conn.talkative, true) {
            self.talkative.push(conn.index);
        }
    }

    /// Handles a subscriber that is too far behind, or whose next event is no longer buffered. Depending on its `on_lag` option, the
    /// subscriber is disconnected, or skips ahead and is notified of the missed events. Returns `false` if the subscriber is keeping up.
    fn handle_lag(&mut self, conn: &mut SubscriberConnection) -> io::Result<bool> {
        let oldest = self.view.oldest_offset();
        let next = self.view.next_offset();
        let lagging = next.saturating_sub(conn.cursor) > conn.may_lag;
        if conn.cursor >= oldest && !lagging {
            return Ok(false);
        }
        if conn.on_lag == OnLag::Disconnect {
            count(&self.shared.counts.lagging_closed, 1);
            conn.close(CloseCode::Lagging, &format!("you are behind; resume from {}", conn.cursor));
            return Ok(true);
        }
        // Skip ahead until the backlog is half of `max_lag`. If it were cut only to `max_lag`, the next event would exceed the limit again.
        let half = self.shared.limits.max_lag / 2;
        let to = if lagging { oldest.max(next.saturating_sub(half)) } else { oldest };
        self.send_gap(conn, to, GapReason::Lagging)?;
        Ok(true)
    }

    pub(super) fn send_gap(
        &self,
        conn: &mut SubscriberConnection,
        to: u64,
        reason: GapReason,
    ) -> io::Result<()> {
        let gap = Gap { from: conn.cursor, to, reason };
        count(&self.shared.counts.gaps, 1);
        conn.cursor = to;
        let forms = &self.shared.forms;
        let stamp = Stamp { offset: to, time_us: now_ms() * 1000, ..Stamp::default() };
        let message = forms.encoder.encode(stamp, &gap).map_err(io::Error::other)?;
        let slot = EventSlot::new(message, Kind::Gap, self.shared.started.elapsed(), forms);
        let slot = slot.map_err(io::Error::other)?;
        conn.queue_frame(slot.frame(conn.event_encoding(), forms).clone())
    }

    /// Queues the next urgent event, such as a purge, ahead of a lagging subscriber's backlog. Ignores the subscriber's next
    /// [`BURST_EVENTS`] events, because they will be delivered soon anyway. Returns `true` if an urgent event was found, even if the
    /// subscriber's filter rejected it.
    fn send_urgent_ahead(&mut self, conn: &mut SubscriberConnection) -> io::Result<bool> {
        let soon = conn.cursor + BURST_EVENTS as u64;
        if self.view.next_offset() <= soon || conn.ahead.len() == MAX_URGENT_AHEAD {
            return Ok(false);
        }
        let beyond = soon.max(conn.ahead_to);
        let Some(slot) = self.view.urgent_after(beyond).cloned() else { return Ok(false) };
        conn.ahead_to = slot.offset;
        if !conn.ahead.contains(&slot.offset) && self.filters.wants(conn.filter, &slot) {
            conn.ahead.push(slot.offset);
            count(&self.shared.counts.overtaken, 1);
            let forms = &self.shared.forms;
            let frame = slot.out_of_order_copy(forms).map_err(io::Error::other)?;
            conn.queue_frame(frame.frame(conn.event_encoding(), forms).clone())?;
        }
        Ok(true)
    }

    fn send_burst(&mut self, conn: &mut SubscriberConnection) -> io::Result<()> {
        let start = conn.cursor;
        let filter = conn.filter;
        let form = conn.event_encoding();
        // A subscriber that received an urgent event out of order needs its own batch, which omits that event. It can share batches again
        // once its cursor has passed the event.
        conn.ahead.retain(|offset| *offset >= start);
        let alone = !conn.ahead.is_empty();
        let same = |burst: &Burst| {
            (burst.start, burst.filter, burst.form) == (start, filter, form)
                && burst.until.is_none_or(|end| now_ms() < end)
        };
        let known = if alone { None } else { self.bursts.iter().position(same) };
        let made;
        let burst = if let Some(known) = known {
            &self.bursts[known]
        } else {
            let burst = self.build_burst(start, filter, form, &conn.ahead);
            if alone {
                made = burst;
                &made
            } else {
                if self.bursts.len() == 64 {
                    self.bursts.clear();
                }
                self.bursts.push(burst);
                let Some(burst) = self.bursts.last() else { return Ok(()) };
                burst
            }
        };
        conn.cursor = burst.end;
        let counts = &self.shared.counts;
        match &burst.frames[..] {
            [] => return Ok(()),
            [frame] => conn.send(frame)?,
            several => conn.send_all(several)?,
        };
        count(&counts.writes, 1);
        count(&counts.deliveries, burst.events);
        count(&counts.sent_bytes, burst.bytes);
        Ok(())
    }

    /// Builds the batch for one write from the events that `filter` accepts, beginning at the offset `start`. Skips expired events, and the
    /// offsets in `ahead`, which were already sent out of order.
    fn build_burst(
        &mut self,
        start: u64,
        filter: u32,
        form: EventEncoding,
        ahead: &[u64],
    ) -> Burst {
        let mut burst = Burst {
            start,
            filter,
            form,
            end: start,
            frames: Vec::new(),
            events: 0,
            bytes: 0,
            until: None,
        };
        let now_ms = now_ms();
        let mut bytes = 0;
        for slot in self.view.iter_from(start) {
            let overtaken = ahead.contains(&slot.offset);
            let expired = slot.expires_ms.is_some_and(|end| now_ms >= end);
            if expired {
                count(&self.shared.counts.expired, 1);
            }
            if !overtaken && !expired && self.filters.wants(filter, slot) {
                let frame = slot.frame(form, &self.shared.forms);
                if burst.events > 0 && bytes + frame.len() > BURST_BYTES {
                    break;
                }
                bytes += frame.len();
                burst.until = [burst.until, slot.expires_ms].into_iter().flatten().min();
                burst.frames.push(frame.clone());
                burst.events += 1;
            }
            burst.end = slot.offset + 1;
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

    fn flatten(&self, frames: &mut Vec<SharedPacket>, bytes: usize) {
        // If the pool has no buffer to merge the frames into, leave them separate. They can still be written that way.
        let Ok(mut run) = self.shared.forms.encoder.pool().acquire(bytes) else { return };
        for frame in &*frames {
            run.fill_from(frame, Reason::Gather);
        }
        *frames = vec![run.share()];
    }

    /// Sends the node's latest statistics if the subscriber does not have them yet. Returns `false` if there was nothing to send.
    fn send_stats(&mut self, conn: &mut SubscriberConnection) -> io::Result<bool> {
        let version = self.shared.stats_version.load(Ordering::Acquire);
        if conn.stats_seen == version {
            return Ok(false);
        }
        let Some(slot) = self.shared.stats.lock().clone() else { return Ok(false) };
        if slot.offset > conn.cursor {
            // The subscriber must receive all earlier events before these statistics. Request another delivery round to send those events.
            self.dirty = true;
            return Ok(false);
        }
        conn.stats_seen = version;
        if !self.filters.wants_kind(conn.filter, Kind::Stats) {
            return Ok(false);
        }
        if slot.expires_ms.is_some_and(|end| now_ms() >= end) {
            count(&self.shared.counts.expired, 1);
            return Ok(false);
        }
        let frame = slot.frame(conn.event_encoding(), &self.shared.forms);
        count(&self.shared.counts.writes, 1);
        count(&self.shared.counts.deliveries, 1);
        count(&self.shared.counts.sent_bytes, frame.len() as u64);
        conn.send(frame)?;
        Ok(true)
    }

    /// Checks the time limits of all subscribers, once a second.
    fn sweep(&mut self) {
        let limits = self.shared.limits;
        let seconds = |time: Duration| u16::try_from(time.as_secs().max(1)).unwrap_or(u16::MAX);
        let heartbeat = seconds(limits.heartbeat);
        let patience = seconds(limits.pong_timeout);
        let full = self.max_command_budget();
        let step = u16::try_from(limits.commands_per_second).unwrap_or(u16::MAX).max(1);
        let head = self.view.next_offset();
        if self.is_empty() {
            // There are no subscribers, so release this thread's copy of the events and the cached batches.
            self.view = RingView::default();
            self.bursts.clear();
        }
        for index in 0..self.conns.len() {
            let Some(mut conn) = self.conns[index].take() else { continue };
            conn.budget = conn.budget.saturating_add(step).min(full);
            conn.silent_for = conn.silent_for.saturating_add(1);
            conn.partial_for =
                if conn.reader.is_under_way() { conn.partial_for.saturating_add(1) } else { 0 };
            let outcome = if let Some(closing) = &mut conn.closing {
                closing.sweeps_left = closing.sweeps_left.saturating_sub(1);
                if closing.sweeps_left == 0 { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
            } else if conn.seat.permit.as_ref().is_some_and(FeedPermit::is_revoked) {
                conn.close(CloseCode::Policy, "the token was withdrawn");
                self.pump(&mut conn)
            } else if conn.partial_for > MESSAGE_TIMEOUT_SWEEPS {
                count(&self.shared.counts.violations, 1);
                conn.close(CloseCode::Policy, "the message took too long to arrive");
                self.pump(&mut conn)
            } else if conn.pinged && conn.silent_for >= heartbeat.saturating_add(patience) {
                count(&self.shared.counts.silent, 1);
                conn.close(CloseCode::Silent, "no answer to a ping");
                self.pump(&mut conn)
            } else if !conn.pinged && conn.silent_for >= heartbeat {
                conn.pinged = true;
                // The ping carries the offset of the feed's next event, which subscribers may use or ignore.
                conn.queue(Opcode::Ping, &head.to_le_bytes()).and_then(|()| self.pump(&mut conn))
            } else {
                Ok(())
            };
            self.put_back(index, conn, outcome);
        }
    }

    pub(super) fn max_command_budget(&self) -> u16 {
        u16::try_from(self.shared.limits.commands_per_second.saturating_mul(2)).unwrap_or(u16::MAX)
    }

    /// Closes all connections once the feed is stopped. Returns `true` when all have closed or the shutdown timeout has expired.
    fn is_drained(&mut self, now: Instant) -> bool {
        if !self.shared.stopping.load(Ordering::Acquire) {
            return false;
        }
        let Some(by) = self.drained_by else {
            self.drained_by = Some(now + DRAIN_TIMEOUT);
            for index in 0..self.conns.len() {
                let Some(mut conn) = self.conns[index].take() else { continue };
                // Suggest a different reconnect delay to each subscriber, so that they do not all reconnect at once.
                let wait = 500 + index * 37 % 5000;
                conn.close(CloseCode::Restart, &format!("the node stops; come back in {wait} ms"));
                let outcome = self.pump(&mut conn);
                self.put_back(index, conn, outcome);
            }
            return self.is_empty();
        };
        now >= by || self.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.free.len() == self.conns.len()
    }
}

/// Closes the queue of new subscribers when the feed's thread ends, even by a panic. This disconnects the queued subscribers and any that
/// arrive later.
impl Drop for FeedHub {
    fn drop(&mut self) {
        drop(self.shared.joining.lock().take());
    }
}
