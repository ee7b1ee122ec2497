//! Registry, codecs, pool, optimizer and fallback, put together.
use std::sync::{Arc, Mutex};
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::archive::{self, ALIGNMENT, Archivable};
use super::codec::{Codec, JsonCodec, encode_json};
use super::error::{CodecError, ValidationError};
use super::optimizer::PerformanceOptimizer;
use super::pool::{MemoryPool, lock};
use super::registry::{TypeInfo, TypeRegistry};
use crate::encoding::Encoding;
use crate::fallback::{FallbackManager, FallbackReason, Peer};
use crate::optimizer::OptimizationStrategy;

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
#[derive(Debug)]
#[non_exhaustive]
pub struct ZeroCopySystem {
    /// The types that may be sent and received.
    pub registry: TypeRegistry,
    /// Supplies the output vectors for types with the strategy `UsePool`. Return a sent message with [`MemoryPool::deallocate`].
    pub pool: Arc<Mutex<MemoryPool>>,
    /// Collects the size and encoding time of each encoded message.
    pub optimizer: PerformanceOptimizer,
    /// Negotiates encodings with peers, and counts fallbacks to JSON.
    pub fallback: FallbackManager,
}

impl ZeroCopySystem {
    /// Creates a system with no registered types. Its buffer pool retains vectors of up to `max_pool_size` bytes.
    pub fn new(max_pool_size: usize) -> Self {
        Self {
            registry: TypeRegistry::new(),
            pool: Arc::new(Mutex::new(MemoryPool::new(max_pool_size))),
            optimizer: PerformanceOptimizer::new(),
            fallback: FallbackManager::default(),
        }
    }

    /// Encodes `value`, whose type is registered as `type_name`, in the peer's current encoding. Falls back to JSON if rkyv cannot
    /// serialise the value. Tell the peer the returned encoding along with the bytes, for example through the WebSocket opcode.
    ///
    /// An archive begins with 16 bytes that name its type and version. `rkyv::from_bytes` still reads it.
    ///
    /// # Errors
    /// [`CodecError::SerializationFailed`], also if the name is not registered.
    pub fn encode<T: Archivable + Serialize>(
        &mut self,
        type_name: &str,
        value: &T,
        peer: &Peer,
    ) -> Result<(Encoding, Vec<u8>), CodecError> {
        let info = self.registry.require(type_name).map_err(CodecError::serialization)?;
        let started = Instant::now();
        let allocate = |len| self.allocate(info, len);
        let archive = match peer.encoding() {
            Encoding::Rkyv => archive::encode(&[0; ALIGNMENT], value, allocate).ok(),
            Encoding::Json => None,
        };
        let (encoding, message) = if let Some(mut archive) = archive {
            info.write_label(&mut archive);
            (Encoding::Rkyv, archive)
        } else {
            (Encoding::Json, encode_json(value, allocate)?)
        };
        self.optimizer.record_serialization(&info.name, message.len(), started.elapsed());
        Ok((encoding, message))
    }

    /// Decodes `data` from `peer` as the type registered as `type_name`. If `data` is an invalid rkyv archive, later messages to the peer
    /// are encoded as JSON until the peer sends a valid archive.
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
        let info = self.registry.require(type_name).map_err(CodecError::deserialization)?;
        let decoded = match encoding {
            Encoding::Json => return JsonCodec::new().decode(data),
            Encoding::Rkyv if info.admits(data) => archive::decode(data),
            Encoding::Rkyv => Err(CodecError::deserialization(ValidationError::InvalidData)),
        };
        match decoded {
            Ok(_) => peer.succeeded(&self.fallback),
            Err(_) => peer.failed(&self.fallback, FallbackReason::InvalidPayload),
        }
        decoded
    }

    /// Returns an empty vector with capacity for at least `len` bytes, following the type's `PreAllocate` and `UsePool` strategies.
    fn allocate(&self, info: &TypeInfo, len: usize) -> Vec<u8> {
        let mut capacity = len;
        let mut pooled = false;
        for strategy in self.optimizer.optimization_strategies(&info.name) {
            match strategy {
                OptimizationStrategy::PreAllocate { size, .. } => capacity = len.max(*size),
                OptimizationStrategy::UsePool { .. } => pooled = true,
                OptimizationStrategy::Compress { .. } | OptimizationStrategy::Cache { .. } => {}
            }
        }
        if !pooled {
            return Vec::with_capacity(capacity);
        }
        // Round the capacity up to a power of two. The pool reuses a vector only for exactly the same capacity, and unrounded sizes rarely
        // repeat.
        lock(&self.pool).take(capacity.checked_next_power_of_two().unwrap_or(capacity))
    }
}
