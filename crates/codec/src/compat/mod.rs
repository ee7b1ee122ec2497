//! An alternative API that encodes any rkyv type into a plain `Vec<u8>`.
//!
//! A type only has to derive rkyv's traits. It needs no [name, version or example](crate#messages), no serde and no buffer
//! pool, and it may hold `Rc` and `Arc`. The bytes are a bare archive, the same as those of `rkyv::to_bytes`.
//!
//! [`ZeroCopySystem`] adds checks of the type, compression, caching and a fallback to JSON. Prefer the root of the crate to encode without
//! allocating, to convert between versions, or to route messages by their headers.
//!
//! ```
//! use straightway_codec::compat::*;
//!
//! #[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Debug, PartialEq)]
//! struct Price {
//!     item: String,
//!     cents: u32,
//! }
//!
//! let price = Price { item: "tea".into(), cents: 320 };
//! let message = ZeroCopyMessage::new("42".to_string(), price).with_ttl(60);
//! let codec = RkyvCodec::new();
//! let bytes = codec.encode(&message)?;
//! assert_eq!(codec.decode(&bytes)?, message);
//! assert_eq!(codec.access(&bytes)?.payload.item, "tea");
//! # Ok::<(), CodecError>(())
//! ```
//!
//! Several names also exist in the root of the crate, with other signatures. Import from only one of the two.
mod archive;
mod buffer;
mod codec;
mod error;
mod label;
mod message;
mod optimizer;
mod pool;
mod registry;
mod system;

pub use archive::Archivable;
pub use buffer::ZeroCopyBuffer;
pub use codec::{Codec, JsonCodec, RkyvCodec};
pub use error::{CodecError, RegistryError, ValidationError, ZeroCopyError};
pub use message::{
    ArchivedMessageMetadata, ArchivedZeroCopyMessage, MessageMetadata, ZeroCopyMessage,
};
pub use optimizer::{PerformanceOptimizer, SerializationOptimizer, TypeStats};
pub use pool::{MemoryPool, MemoryPoolStats};
pub use registry::{TypeInfo, TypeRegistry, ValidationFn};
pub use system::ZeroCopySystem;

pub use crate::encoding::Encoding;
pub use crate::fallback::{FallbackManager, FallbackReason, FallbackStats, Peer};
pub use crate::optimizer::OptimizationStrategy;
