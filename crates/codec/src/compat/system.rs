//! Registry, codecs, pool, optimizer and fallback, put together.
use std::any::TypeId;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::archive::{self, ALIGNMENT, Archivable};
use super::codec::{Codec, JsonCodec, encode_json};
use super::error::CodecError;
use super::label::TypeLabel;
use super::optimizer::PerformanceOptimizer;
use super::pool::{MemoryPool, lock};
use super::registry::{Registration, TypeRegistry};
use crate::encoding::Encoding;
use crate::fallback::{FallbackManager, FallbackReason, Peer};
use crate::message_cache::MessageCache;
use crate::optimizer::PlanOverrides;

/// The longest message that is cached. It limits a full cache to 64 MiB.
const MAX_CACHED_BYTES: usize = 1 << 20;

/// Encodes and decodes registered types for peers, as archives or as JSON.
///
/// ```
/// use straightway_codec::compat::*;
///
/// let mut system = ZeroCopySystem::new(64 << 10);
/// system.registry.register_type::<u64>("cents", 1)?;
/// system.registry.register_type::<u64>("grams", 1)?;
/// let mut peer = Peer::new(Encoding::Rkyv);
/// let (encoding, bytes) = system.encode("cents", &320_u64, &peer)?;
/// assert_eq!(system.decode::<u64>("cents", encoding, &bytes, &mut peer)?, 320);
///
/// // The message names its type. A peer that sends a wrong one gets JSON until it sends a valid archive.
/// assert!(system.decode::<u64>("grams", encoding, &bytes, &mut peer).is_err());
/// assert_eq!(system.encode("cents", &320_u64, &peer)?, (Encoding::Json, b"320".to_vec()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Strategies
///
/// | [applied](PerformanceOptimizer::apply_optimizations) strategy | effect |
/// |---|---|
/// | `PreAllocate` | a message is written into a vector of at least that capacity |
/// | `UsePool` | the vector comes from [`Self::pool`] |
/// | `Compress` | an archive between the threshold and 16 MiB is compressed, if it shrinks. JSON stays text |
/// | `Cache` | [`Self::encode_cached`] reuses a message of at most 1 MiB for that time, up to a day. A full cache of 64 takes no more |
///
/// Upgrade the receivers before you apply `Compress`, because a version without compression refuses such messages. Only [`Self::decode`]
/// and the registry read them. Both sides need the feature `zstd`, which bundles the dictionary `events-1.zdict` (`compress::EVENTS`).
#[derive(Debug)]
#[non_exhaustive]
pub struct ZeroCopySystem {
    /// The types that may be sent and received.
    pub registry: TypeRegistry,
    /// Supplies the output vectors for types with the strategy `UsePool`. Return a sent message with [`MemoryPool::deallocate`].
    pub pool: Arc<Mutex<MemoryPool>>,
    /// Collects the size and encoding time of each encoded message, before compression.
    pub optimizer: PerformanceOptimizer,
    /// Negotiates encodings with peers, and counts fallbacks to JSON.
    pub fallback: FallbackManager,
    cache: MessageCache<MessageKey, Vec<u8>>,
}

/// All that the bytes of a cached message depend on.
#[derive(Debug, PartialEq, Eq)]
struct MessageKey {
    key: u64,
    label: TypeLabel,
    archived: TypeId,
    encoding: Encoding,
    plan: PlanOverrides,
}

impl ZeroCopySystem {
    /// Creates a system with no registered types. Its buffer pool retains vectors of up to `max_pool_size` bytes.
    pub fn new(max_pool_size: usize) -> Self {
        Self {
            registry: TypeRegistry::new(),
            pool: Arc::new(Mutex::new(MemoryPool::new(max_pool_size))),
            optimizer: PerformanceOptimizer::new(),
            fallback: FallbackManager::default(),
            cache: MessageCache::new(),
        }
    }

    /// Encodes `value`, whose type is registered as `type_name`, in the peer's current encoding. Falls back to JSON if rkyv cannot
    /// serialise the value, and [counts](FallbackManager::serialization_failures) that. Tell the peer the returned encoding along with the
    /// bytes, for example through the WebSocket opcode.
    ///
    /// An archive begins with 16 bytes that name its type and version. `rkyv::from_bytes` still reads it, unless it is compressed.
    ///
    /// # Errors
    /// [`CodecError::SerializationFailed`], also if the name is not registered for `T` or a type with the same archived type.
    #[inline]
    pub fn encode<T: Archivable + Serialize>(
        &mut self,
        type_name: &str,
        value: &T,
        peer: &Peer,
    ) -> Result<(Encoding, Vec<u8>), CodecError> {
        let registration = self.registry.require(type_name).map_err(CodecError::serialization)?;
        registration.check::<T>().map_err(CodecError::SerializationFailed)?;
        let label = registration.label;
        let record = self.optimizer.registered_record(registration);
        let plan = record.as_ref().map_or_default(|record| record.plan);
        let started = record.as_ref().and_then(|record| record.start_timing());
        let allocate = |len| allocate(&self.pool, plan, len);
        let (encoding, mut message) = match peer.encoding() {
            Encoding::Json => (Encoding::Json, encode_json(value, allocate)?),
            Encoding::Rkyv => match archive::encode(&[0; ALIGNMENT], value, allocate) {
                Ok(archive) => (Encoding::Rkyv, archive),
                Err(cause) => {
                    let json = encode_json(value, allocate).or(Err(cause))?;
                    self.fallback.count_serialization_failure();
                    (Encoding::Json, json)
                }
            },
        };
        if let Some(record) = record {
            record.add(message.len(), started.map(|started| started.elapsed()));
        }
        if encoding == Encoding::Rkyv {
            label.write(&mut message);
            if plan.compress_from.is_some_and(|threshold| message.len() >= threshold) {
                message = compressed(message, label, plan)?;
            }
        }
        Ok((encoding, message))
    }

    /// Like [`Self::encode`], but returns a copy of the recent message for `key` if the type has the strategy `Cache`. Different values of
    /// a type need different keys, such as a revision number, because comparing the values would cost as much as encoding them.
    pub fn encode_cached<T: Archivable + Serialize>(
        &mut self,
        type_name: &str,
        key: u64,
        value: &T,
        peer: &Peer,
    ) -> Result<(Encoding, Vec<u8>), CodecError> {
        let registration = self.registry.require(type_name).map_err(CodecError::serialization)?;
        registration.check::<T>().map_err(CodecError::SerializationFailed)?;
        let plan =
            self.optimizer.record(&registration.info.name).map_or_default(|record| record.plan);
        let Some(ttl) = plan.keep_for else { return self.encode(type_name, value, peer) };
        let Registration { label, archived, .. } = *registration;
        let key = MessageKey { key, label, archived, encoding: peer.encoding(), plan };
        if let Some(cached) = self.cache.find(&key, Instant::now()) {
            let mut message = allocate(&self.pool, plan, cached.len());
            message.extend_from_slice(cached);
            return Ok((key.encoding, message));
        }
        let (encoding, message) = self.encode(type_name, value, peer)?;
        // A fallback is not cached, so that each one is counted.
        if encoding == key.encoding && message.len() <= MAX_CACHED_BYTES {
            self.cache.insert(key, message.clone(), Instant::now(), ttl);
        }
        Ok((encoding, message))
    }

    /// Decodes `data` from `peer` as the type registered as `type_name`. If `data` is an invalid rkyv archive, later messages to the peer
    /// are encoded as JSON until the peer sends a valid archive.
    ///
    /// **`T` is not checked against the registered type**, so that a receiver can use a type of its own. Any `T` of the same layout is
    /// accepted, and may give a wrong value without an error:
    ///
    /// ```
    /// # use straightway_codec::compat::*;
    /// # let mut system = ZeroCopySystem::new(0);
    /// # let mut peer = Peer::new(Encoding::Rkyv);
    /// system.registry.register_type::<u64>("cents", 1)?;
    /// let (encoding, bytes) = system.encode("cents", &320_u64, &peer)?;
    /// assert_eq!(system.decode::<f64>("cents", encoding, &bytes, &mut peer)?, 1.58e-321);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`CodecError::DeserializationFailed`], also if the name is not registered or the message names another type.
    pub fn decode<T: Archivable + DeserializeOwned + Serialize>(
        &self,
        type_name: &str,
        encoding: Encoding,
        data: &[u8],
        peer: &mut Peer,
    ) -> Result<T, CodecError> {
        let registration = self.registry.require(type_name).map_err(CodecError::deserialization)?;
        if encoding == Encoding::Json {
            return JsonCodec::new().decode(data);
        }
        let decoded = registration.label.open(data, archive::decode).flatten();
        match decoded {
            Ok(_) => peer.succeeded(&self.fallback),
            Err(_) => peer.failed(&self.fallback, FallbackReason::InvalidPayload),
        }
        decoded
    }
}

/// Returns an empty vector with capacity for at least `len` bytes, following the type's `PreAllocate` and `UsePool` strategies.
#[inline]
fn allocate(pool: &Mutex<MemoryPool>, plan: PlanOverrides, len: usize) -> Vec<u8> {
    let capacity = len.max(plan.reserve.unwrap_or(0));
    if !plan.pool {
        return Vec::with_capacity(capacity);
    }
    // Round the capacity up to a power of two. The pool reuses a vector only for exactly the same capacity, and unrounded sizes rarely
    // repeat.
    lock(pool).take(capacity.checked_next_power_of_two().unwrap_or(capacity))
}

/// Compresses a labelled message if that shrinks it. Takes it by value, so that the caller's uncompressed messages can stay in registers.
fn compressed(
    mut message: Vec<u8>,
    label: TypeLabel,
    plan: PlanOverrides,
) -> Result<Vec<u8>, CodecError> {
    label.compress(&mut message)?;
    if !plan.pool {
        message.shrink_to(plan.reserve.unwrap_or(0));
    }
    Ok(message)
}
