//! Encodes whole messages: header and archive in one pass, in one buffer, with headroom for the transport's frame header.
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rkyv::api::low::LowSerializer;
use rkyv::rancor::Failure;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::{Archive, Serialize};
use straightway_buffer::{BufferPool, PoolConfig, PoolStats, PooledBuffer, SharedPacket};

use crate::archive::{Archived, WireType, write_archive};
use crate::error::CodecError;
use crate::header::{Flags, HEADER_BYTES, Header, Priority};
use crate::message_cache::MessageCache;
use crate::name::type_id;
use crate::optimizer::{SerializationOptimizer, TypeProfile};
use crate::output::to_buffer;
use crate::sink::Sink;

/// Bytes reserved in front of a message for a WebSocket frame header. This is the maximum header length, rounded up to keep the archive
/// aligned.
pub const HEADROOM: usize = 16;

/// The fields of a message's header, apart from its type.
#[derive(Debug, Clone, Copy, Default)]
pub struct Stamp {
    /// The urgency of the message, as in [`Header`]. Higher values are sent first.
    pub priority: Priority,
    /// Time to live in milliseconds. 0 means that the message never expires.
    pub ttl_ms: u32,
    /// The message's position in the event stream.
    pub offset: u64,
    /// When the message was sent, in microseconds since the Unix epoch.
    pub time_us: u64,
}

/// Encodes messages into pooled buffers. Several threads can share one encoder.
#[derive(Debug)]
pub struct Encoder {
    /// The pool that keeps buffers for reuse.
    pool: BufferPool,
    /// The pool for rarely sent message types. It frees returned buffers instead of keeping them for reuse.
    rare: BufferPool,
    optimizer: Arc<SerializationOptimizer>,
    cache: Mutex<MessageCache<(u32, u64), SharedPacket>>,
}

impl Encoder {
    /// Creates an encoder whose pool holds at most `max_bytes_held` idle bytes.
    ///
    /// # Errors
    /// [`CodecError::Buffer`] when the pool cannot be made.
    pub fn new(
        optimizer: Arc<SerializationOptimizer>,
        max_bytes_held: usize,
    ) -> Result<Self, CodecError> {
        let config = PoolConfig {
            name: "feed",
            // Most events take 250 to 500 bytes. The size classes are closely spaced in that range, so that retained events waste little
            // memory.
            classes: vec![
                112,
                176,
                240,
                304,
                368,
                432,
                560,
                688,
                1024,
                2048,
                4096,
                16 * 1024,
                64 * 1024,
            ],
            align: 16,
            max_bytes_held,
            ..PoolConfig::tiered()
        };
        let rare = PoolConfig { name: "feed-rare", max_bytes_held: 0, ..config.clone() };
        Ok(Self {
            pool: BufferPool::new(config)?,
            rare: BufferPool::new(rare)?,
            optimizer,
            cache: Mutex::new(MessageCache::new()),
        })
    }

    /// Statistics of the encoder's buffer pool.
    pub fn pool_stats(&self) -> PoolStats {
        self.pool.stats()
    }

    /// The encoder's buffer pool, to be shared with other messages of the same connection.
    pub fn pool(&self) -> &BufferPool {
        &self.pool
    }

    /// The optimizer that chooses buffer sizes, compression and caching for this encoder.
    pub fn optimizer(&self) -> &SerializationOptimizer {
        &self.optimizer
    }

    /// Encodes a value as header and archive, with [`HEADROOM`] in front. Allocates nothing once the pool is warm.
    pub fn encode<T: WireType>(&self, stamp: Stamp, value: &T) -> Result<PooledBuffer, CodecError> {
        self.encode_as::<T, T>(stamp, 0, value)
    }

    /// Encodes `value` as a message of type `T`. `V` is any type with the same archived form as `T`, such as a borrowed version of `T`.
    /// `hint` is the expected archive length, or 0 to let the optimizer choose the buffer size.
    pub fn encode_as<T: WireType, V>(
        &self,
        stamp: Stamp,
        hint: usize,
        value: &V,
    ) -> Result<PooledBuffer, CodecError>
    where
        V: Archive<Archived = Archived<T>>
            + for<'a, 'b> Serialize<LowSerializer<&'a mut Sink<'b>, ArenaHandle<'a>, Failure>>,
    {
        let slot = self.optimizer.get_or_create_profile(T::NAME);
        self.encode_with_profile(&slot, (type_id(T::NAME), T::VERSION), stamp, hint, value)
    }

    fn encode_with_profile<V>(
        &self,
        slot: &TypeProfile,
        (type_id, version): (u32, u16),
        stamp: Stamp,
        hint: usize,
        value: &V,
    ) -> Result<PooledBuffer, CodecError>
    where
        V: for<'a, 'b> Serialize<LowSerializer<&'a mut Sink<'b>, ArenaHandle<'a>, Failure>>,
    {
        let (plan, measured) = slot.plan_next_message();
        let started = measured.then(Instant::now);
        let Stamp { priority, ttl_ms, offset, time_us } = stamp;
        let flags = Flags::default();
        let header = Header { flags, type_id, version, priority, ttl_ms, offset, time_us };
        let kept = plan.pool || plan.reserve == 0;
        let pool = if kept { &self.pool } else { &self.rare };
        let hint = match (hint, plan.reserve) {
            (0, 0) => 480,
            (0, planned) => planned as usize,
            (known, _) => HEADER_BYTES + known,
        };
        let message = to_buffer(pool, hint, HEADROOM, |sink, arena| {
            sink.append(&header.encode());
            write_archive(value, sink, arena)
        })?;
        if let Some(started) = started {
            slot.record(message.len(), started.elapsed());
        }
        Ok(message)
    }

    /// Returns the cached message for `key`, or calls `encode` and caches the result. Use it for values that are requested many times in
    /// quick succession. The optimizer chooses how long the entry is valid, up to `at_most`.
    pub fn cached<T: WireType>(
        &self,
        key: u64,
        at_most: Duration,
        encode: impl FnOnce() -> Result<PooledBuffer, CodecError>,
    ) -> Result<SharedPacket, CodecError> {
        let slot = self.optimizer.get_or_create_profile(T::NAME);
        let key = (type_id(T::NAME), key);
        let now = Instant::now();
        if let Some(message) = self.cache.lock().find(&key, now) {
            slot.record_reuse();
            return Ok(message.clone());
        }
        let message = encode()?.share();
        let planned = slot.cache_ttl().min(at_most);
        // Cache the message briefly even if the optimizer has chosen no TTL, so that the optimizer can notice repeated requests.
        let fresh_for = planned.max(at_most.min(Duration::from_millis(20)));
        self.cache.lock().insert(key, message.clone(), now, fresh_for);
        Ok(message)
    }

    /// Compresses a message's payload into a zstd frame, keeping the header. Returns `None` if the optimizer advises against compressing
    /// this type, or if the result is not smaller.
    #[cfg(feature = "zstd")]
    pub fn compress<T: WireType>(
        &self,
        message: &[u8],
    ) -> Result<Option<PooledBuffer>, CodecError> {
        let slot = self.optimizer.get_or_create_profile(T::NAME);
        let (header, payload) = Header::parse(message)?;
        if !slot.should_compress(payload.len()) {
            return Ok(None);
        }
        let mut into = self.pool.acquire(HEADROOM + message.len())?;
        into.set_headroom(HEADROOM)?;
        into.set_len(HEADER_BYTES)?;
        into[..HEADER_BYTES].copy_from_slice(&header.encode());
        Header::set_flags(&mut into, Flags::ZSTD);
        let len = crate::compress::EVENTS.compress(payload, &mut into)?;
        slot.record_compression(payload.len(), len.unwrap_or(payload.len()));
        Ok(len.map(|_| into))
    }
}
