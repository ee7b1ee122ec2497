//! The ring buffer of the feed's recent events, with their encoded WebSocket frames.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use straightway_buffer::{BufferPool, PooledBuffer, Reason, SharedPacket};
use straightway_codec::event::{Event, Gap, Kind, Scope, Stats};
use straightway_codec::ws::{MAX_HEAD_BYTES, Opcode, put_head, put_head_deflated};
use straightway_codec::{
    ArchivedString, Codec, CodecError, Encoder, Flags, HEADER_BYTES, HEADROOM, Header, JsonCodec,
    RkyvCodec, WireType, type_id,
};

use super::counts::count;
use super::request::RequestEvent;

/// The delivery priority of object events, which is above the priority of statistics messages.
pub(super) const OBJECT_PRIORITY: u8 = 1;
/// The priority of urgent events, such as purges, which may be delivered ahead of a subscriber's backlog.
pub(super) const URGENT_PRIORITY: u8 = 2;

/// One event in the ring buffer, with a cached WebSocket frame for each encoding that a subscriber has needed. Each frame is built only
/// once.
#[derive(Debug)]
pub(crate) struct EventSlot {
    pub(crate) offset: u64,
    pub(super) content: SlotContent,
    pub(crate) priority: u8,
    /// When the event expires, in milliseconds since the Unix epoch.
    pub(crate) expires_ms: Option<u64>,
    /// When the event was published, as the time since the feed's start.
    pub(crate) published_at: Duration,
    frame: SharedPacket,
    /// The length of the WebSocket header at the start of `frame`. The message follows that header.
    header_len: usize,
    json: OnceLock<JsonFrame>,
    /// The compressed JSON for connections with permessage-deflate. `None` if compression does not help.
    deflated: OnceLock<Option<SharedPacket>>,
    zstd: OnceLock<Option<SharedPacket>>,
    /// A copy of this event with the `URGENT` flag, for sending ahead of a lagging subscriber's backlog. Built on first use.
    urgent_copy: OnceLock<Box<EventSlot>>,
    weight: MemoryCharge,
}

/// The type of event stored in a ring buffer entry.
#[derive(Debug)]
pub(super) enum SlotContent {
    /// An event of the given kind. Its rkyv encoding is stored in the entry's `frame` field.
    Archive(Kind),
    /// A finished HTTP request. Such events are sent only as JSON, so they have no rkyv frame.
    Request(Box<FinishedRequest>),
}

/// A completed HTTP request, with its end time and the node that served it.
#[derive(Debug, serde::Serialize)]
pub(super) struct FinishedRequest {
    pub(super) timestamp: u64,
    pub(super) node: String,
    #[serde(flatten)]
    pub(super) event: RequestEvent,
}

/// Tracks the memory used by one event's lazily built encodings, such as JSON. `slot_bytes` is this event's byte count, and `feed_bytes` is
/// the total for the feed. Dropping this value subtracts `slot_bytes` from `feed_bytes`.
#[derive(Debug)]
struct MemoryCharge {
    feed_bytes: Arc<AtomicUsize>,
    slot_bytes: AtomicUsize,
}

impl MemoryCharge {
    fn add(&self, bytes: usize) {
        self.slot_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.feed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.feed_bytes.fetch_sub(self.slot_bytes.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// An event encoded as JSON: a WebSocket text frame, and the offset of the JSON in that frame.
#[derive(Debug, Clone, Default)]
struct JsonFrame {
    frame: SharedPacket,
    header_len: usize,
}

/// The encoding of an event for a subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum EventEncoding {
    Rkyv,
    Zstd,
    Json,
    JsonDeflated,
}

/// Encodes events and counts the work. Each event is encoded once per wire format, regardless of the number of subscribers.
#[derive(Debug)]
pub(crate) struct EventEncoder {
    pub(crate) encoder: Encoder,
    pub(super) json_count: AtomicU64,
    pub(super) deflate_count: AtomicU64,
    pub(super) zstd_count: AtomicU64,
    /// Total size in bytes of the lazily built event encodings that are still in memory.
    encoded_bytes: Arc<AtomicUsize>,
}

impl EventEncoder {
    pub(super) fn new(encoder: Encoder) -> Self {
        Self {
            encoder,
            json_count: AtomicU64::default(),
            deflate_count: AtomicU64::default(),
            zstd_count: AtomicU64::default(),
            encoded_bytes: Arc::default(),
        }
    }

    pub(super) fn pool(&self) -> &BufferPool {
        self.encoder.pool()
    }
}

/// Minimum length of a JSON message to compress. Shorter messages hardly shrink, because each is compressed independently.
const MIN_DEFLATE_BYTES: usize = 1024;

impl EventSlot {
    /// Creates a ring buffer entry by wrapping the rkyv-encoded `message` in a WebSocket frame. `published_at` is the time since the feed
    /// started.
    pub(crate) fn new(
        message: PooledBuffer,
        kind: Kind,
        published_at: Duration,
        event_encoder: &EventEncoder,
    ) -> Result<Self, CodecError> {
        let (header, _) = Header::parse(&message)?;
        let len = message.len();
        let mut message = message;
        put_head(&mut message, Opcode::Binary)?;
        Ok(Self {
            priority: header.priority,
            expires_ms: header.expires_ms(),
            header_len: message.len() - len,
            frame: message.share(),
            ..Self::unencoded(
                header.offset,
                SlotContent::Archive(kind),
                published_at,
                event_encoder,
            )
        })
    }

    /// Creates a ring buffer entry that has no encoded frames yet.
    pub(super) fn unencoded(
        offset: u64,
        content: SlotContent,
        published_at: Duration,
        event_encoder: &EventEncoder,
    ) -> Self {
        Self {
            offset,
            content,
            priority: OBJECT_PRIORITY,
            expires_ms: None,
            published_at,
            header_len: 0,
            frame: SharedPacket::default(),
            json: OnceLock::new(),
            deflated: OnceLock::new(),
            zstd: OnceLock::new(),
            urgent_copy: OnceLock::new(),
            weight: MemoryCharge {
                feed_bytes: event_encoder.encoded_bytes.clone(),
                slot_bytes: AtomicUsize::new(0),
            },
        }
    }

    /// The value of the field `kind` in the event's JSON.
    pub(crate) fn kind_name(&self) -> &'static str {
        match self.content {
            SlotContent::Archive(kind) => kind.name(),
            SlotContent::Request(_) => "request",
        }
    }

    /// Returns the event's size in bytes: the length of its rkyv frame or, for an HTTP request event, the memory of its fields. Encodings
    /// built on demand, such as JSON, are not counted.
    pub(crate) fn len(&self) -> usize {
        match &self.content {
            SlotContent::Archive(_) => self.frame.len(),
            SlotContent::Request(request) => request.event.memory_bytes(),
        }
    }

    /// Returns the rkyv-encoded message, without the WebSocket frame header.
    pub(crate) fn message(&self) -> &[u8] {
        &self.frame[self.header_len..]
    }

    /// The event's rkyv archive, without the message header.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.message()[HEADER_BYTES..]
    }

    /// Returns the event as JSON, without the WebSocket frame header.
    pub(crate) fn json_payload(&self, event_encoder: &EventEncoder) -> SharedPacket {
        let text = self.json.get_or_init(|| self.make_json(event_encoder));
        text.frame.slice(text.header_len..)
    }

    /// Returns the event's WebSocket frame in the given `encoding`. Falls back to the uncompressed frame if no compressed frame is
    /// available.
    pub(crate) fn frame(
        &self,
        encoding: EventEncoding,
        event_encoder: &EventEncoder,
    ) -> &SharedPacket {
        match encoding {
            EventEncoding::Rkyv => &self.frame,
            EventEncoding::Zstd => {
                let compressed =
                    self.zstd.get_or_init(|| self.make_zstd(event_encoder).ok().flatten());
                compressed.as_ref().unwrap_or(&self.frame)
            }
            EventEncoding::Json => &self.json.get_or_init(|| self.make_json(event_encoder)).frame,
            EventEncoding::JsonDeflated => {
                let compressed =
                    self.deflated.get_or_init(|| self.make_deflated(event_encoder).ok().flatten());
                compressed
                    .as_ref()
                    .unwrap_or_else(|| self.frame(EventEncoding::Json, event_encoder))
            }
        }
    }

    /// Returns a copy of the event that is flagged for out-of-order delivery. The flag tells the subscriber not to advance its position to
    /// this offset.
    pub(crate) fn out_of_order_copy(
        &self,
        event_encoder: &EventEncoder,
    ) -> Result<&EventSlot, CodecError> {
        let SlotContent::Archive(kind) = self.content else { return Ok(self) };
        if let Some(urgent_copy) = self.urgent_copy.get() {
            return Ok(urgent_copy);
        }
        let mut message = event_encoder.pool().acquire(HEADROOM + self.message().len())?;
        message.set_headroom(HEADROOM)?;
        message.fill_from(self.message(), Reason::Gather);
        Header::set_flags(&mut message, Flags::URGENT);
        self.weight.add(message.capacity());
        let slot = Self::new(message, kind, self.published_at, event_encoder)?;
        Ok(self.urgent_copy.get_or_init(|| Box::new(slot)))
    }

    fn make_zstd(&self, event_encoder: &EventEncoder) -> Result<Option<SharedPacket>, CodecError> {
        count(&event_encoder.zstd_count, 1);
        let compressed = event_encoder.encoder.compress::<Event>(self.message())?;
        let Some(mut compressed) = compressed else { return Ok(None) };
        self.weight.add(compressed.capacity());
        put_head(&mut compressed, Opcode::Binary)?;
        Ok(Some(compressed.share()))
    }

    fn make_deflated(
        &self,
        event_encoder: &EventEncoder,
    ) -> Result<Option<SharedPacket>, CodecError> {
        let text = self.json_payload(event_encoder);
        if text.len() < MIN_DEFLATE_BYTES {
            return Ok(None);
        }
        count(&event_encoder.deflate_count, 1);
        let mut compressed = event_encoder.pool().acquire(MAX_HEAD_BYTES + text.len())?;
        compressed.set_headroom(MAX_HEAD_BYTES)?;
        if !straightway_codec::ws::deflate(&text, &mut compressed) {
            return Ok(None);
        }
        self.weight.add(compressed.capacity());
        put_head_deflated(&mut compressed, Opcode::Text)?;
        Ok(Some(compressed.share()))
    }

    fn make_json(&self, event_encoder: &EventEncoder) -> JsonFrame {
        self.try_json(event_encoder).unwrap_or_else(|error| {
            tracing::warn!(%error, "an event could not be written as JSON");
            JsonFrame::default()
        })
    }

    fn write_json(&self, buffer: &mut PooledBuffer) -> Result<usize, CodecError> {
        let offset = self.offset;
        let kind = self.kind_name();
        if let SlotContent::Request(body) = &self.content {
            return JsonCodec.encode_any(&RequestLine { offset, kind, key: "", body }, buffer);
        }
        let (header, payload) = Header::parse(self.message())?;
        let timestamp = header.time_us / 1000;
        if header.type_id == type_id(Stats::NAME) {
            let body: Stats = RkyvCodec.decode(payload)?;
            JsonCodec.encode_any(&Line { offset, kind, key: Some(""), timestamp, body }, buffer)
        } else if header.type_id == type_id(Gap::NAME) {
            let body: Gap = RkyvCodec.decode(payload)?;
            JsonCodec
                .encode_any(&GapLine { offset, kind, key: "", timestamp, node: "", body }, buffer)
        } else {
            let body: Event = RkyvCodec.decode(payload)?;
            let urgent = header.flags.has(Flags::URGENT);
            JsonCodec.encode_any(&EventLine { offset, timestamp, urgent, body }, buffer)
        }
    }

    fn try_json(&self, event_encoder: &EventEncoder) -> Result<JsonFrame, CodecError> {
        count(&event_encoder.json_count, 1);
        let pool = event_encoder.pool();
        // Estimate the JSON to be slightly longer than the rkyv encoding. If escaping makes it longer still, the loop retries with a larger
        // buffer.
        let mut capacity = self.len() + 160;
        let mut buffer = loop {
            let mut buffer = pool.acquire(capacity)?;
            buffer.set_headroom(MAX_HEAD_BYTES)?;
            match self.write_json(&mut buffer) {
                Err(CodecError::Full { .. }) => capacity *= 4,
                Err(error) => return Err(error),
                Ok(_) => break buffer,
            }
        };
        let json_len = buffer.len();
        if buffer.capacity() > 2 * json_len + 256 {
            // Copy the JSON into a smaller buffer. The buffer lives as long as the event, so its spare capacity would waste memory.
            let mut smaller_buffer = pool.acquire(MAX_HEAD_BYTES + json_len)?;
            smaller_buffer.set_headroom(MAX_HEAD_BYTES)?;
            smaller_buffer.fill_from(&buffer, Reason::Gather);
            buffer = smaller_buffer;
        }
        self.weight.add(buffer.capacity());
        put_head(&mut buffer, Opcode::Text)?;
        Ok(JsonFrame { header_len: buffer.len() - json_len, frame: buffer.share() })
    }

    /// Returns the event's key, tags and purge scope, for matching against filters. Returns `None` for statistics, gap notices and HTTP
    /// request events.
    pub(crate) fn subject(&self) -> Option<EventSubject<'_>> {
        if matches!(
            self.content,
            SlotContent::Archive(Kind::Stats | Kind::Gap) | SlotContent::Request(_)
        ) {
            return None;
        }
        let event = Codec::<Event>::access(&RkyvCodec, self.payload()).ok()?;
        Some(EventSubject(event))
    }
}

/// A view of an rkyv-archived event that exposes the fields that filters match on.
#[derive(Clone, Copy)]
pub(crate) struct EventSubject<'a>(&'a straightway_codec::Archived<Event>);

impl<'a> EventSubject<'a> {
    pub(crate) fn key(self) -> &'a str {
        self.0.key.as_str()
    }

    pub(crate) fn tags(self) -> impl Iterator<Item = &'a str> {
        self.0.tags.iter().map(ArchivedString::as_str)
    }

    /// Returns the scope of a purge event, which says for example whether `key` is an exact key, a prefix or a tag. Returns `None` for
    /// other events.
    pub(crate) fn purge_scope(self) -> Option<Scope> {
        let scope = match self.0.scope {
            straightway_codec::event::ArchivedScope::Key => Scope::Key,
            straightway_codec::event::ArchivedScope::Prefix => Scope::Prefix,
            straightway_codec::event::ArchivedScope::Tag => Scope::Tag,
            straightway_codec::event::ArchivedScope::All => Scope::All,
        };
        (Kind::from(self.0.kind) == Kind::Purged).then_some(scope)
    }
}

#[derive(serde::Serialize)]
struct EventLine {
    offset: u64,
    timestamp: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    urgent: bool,
    #[serde(flatten)]
    body: Event,
}

#[derive(serde::Serialize)]
struct RequestLine<'a> {
    offset: u64,
    kind: &'static str,
    key: &'static str,
    #[serde(flatten)]
    body: &'a FinishedRequest,
}

#[derive(serde::Serialize)]
struct Line<T> {
    offset: u64,
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'static str>,
    timestamp: u64,
    #[serde(flatten)]
    body: T,
}

#[derive(serde::Serialize)]
struct GapLine {
    offset: u64,
    kind: &'static str,
    key: &'static str,
    timestamp: u64,
    node: &'static str,
    #[serde(flatten)]
    body: Gap,
}

/// A ring buffer of the most recent events, limited by count, total size and age.
#[derive(Debug)]
pub(crate) struct EventRing {
    /// The offset (sequence number) that the next event will get.
    next_offset: u64,
    slots: VecDeque<Arc<EventSlot>>,
    bytes: usize,
    max_bytes: usize,
    max_events: usize,
    max_age: Duration,
}

impl EventRing {
    pub(crate) fn new(max_bytes: usize, max_events: usize, max_age: Duration) -> Self {
        Self {
            next_offset: 1,
            slots: VecDeque::new(),
            bytes: 0,
            max_bytes,
            max_events: max_events.max(1),
            max_age,
        }
    }

    /// Returns the offset (sequence number) that the next event will get.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// The offset of the oldest retained event. If the ring is empty, the offset that the next event will get.
    pub(crate) fn oldest_offset(&self) -> u64 {
        self.next_offset - self.slots.len() as u64
    }

    /// Appends an event, which must have the next offset, and drops old events that exceed a limit.
    pub(crate) fn push(&mut self, slot: Arc<EventSlot>, event_encoder: &EventEncoder) {
        debug_assert_eq!(slot.offset, self.next_offset, "offsets have no holes");
        let now = slot.published_at;
        // Encodings that were built on demand, such as JSON, also count towards `max_bytes`.
        let mut encoded_bytes = event_encoder.encoded_bytes.load(Ordering::Relaxed);
        self.bytes += slot.len();
        self.next_offset += 1;
        self.slots.push_back(slot);
        while self.slots.len() > self.max_events
            || self.bytes + encoded_bytes > self.max_bytes
            || self
                .slots
                .front()
                .is_some_and(|oldest| now.saturating_sub(oldest.published_at) > self.max_age)
        {
            let Some(oldest) = self.slots.pop_front() else { break };
            self.bytes -= oldest.len();
            encoded_bytes =
                encoded_bytes.saturating_sub(oldest.weight.slot_bytes.load(Ordering::Relaxed));
        }
    }

    /// Iterates over the buffered events, starting at `offset`.
    pub(crate) fn iter_from(&self, offset: u64) -> impl Iterator<Item = &Arc<EventSlot>> {
        let skip = offset.saturating_sub(self.oldest_offset());
        self.slots.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX))
    }

    /// Returns the total size in bytes of the buffered events, excluding lazily built encodings.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of buffered events.
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }
}
