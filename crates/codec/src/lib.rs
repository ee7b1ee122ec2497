#![doc = include_str!("../README.md")]
//!
//! # A service
//!
//! This program defines a message type, and sends one encoded frame to all subscribers of a WebSocket service.
//!
//! ```standalone_crate
#![doc = include_str!("../examples/prices.rs")]
//! ```
//!
//! # Features
//!
//! Both are on by default.
//!
//! | feature | gives | without it |
//! |---|---|---|
//! | `unaligned` | [`WireType`], [`RkyvCodec`], [`Header`], [`Envelope`], [`Encoder`], [`TypeRegistry`] and [`event`]. Sets rkyv's features `unaligned`, `little_endian` and `pointer_width_32` | these are absent, because their bytes follow from that format. [`ws`], [`JsonCodec`] and [`compat`] remain. `compat` then uses the program's own format, which its peers must share |
//! | `zstd` | [`compress`] and [`Encoder::compress`] | no C code is built. Envelopes and the messages of `compat` are sent uncompressed, and compressed ones are refused |
//!
//! # Programs with rkyv archives of their own
//!
//! With the feature `unaligned`, archives that the program wrote before it depended on this crate give wrong values without
//! an error, or fail to validate. Cargo builds rkyv once for the whole program, with the features that any crate asks for. If [`compat`] and
//! [`ws`] are enough, set `default-features = false`.
//!
//! Otherwise, depend on rkyv from another source than the registry. Cargo then builds it a second time, with its own
//! features:
//!
//! ```toml
//! [dependencies]
//! rkyv = { path = "vendor/rkyv" }     # a copy of the published crate; a git repository will do too
//! straightway-codec = { git = "https://github.com/straightway-cache/straightway" }
//! ```
//!
//! Types for the wire are then derived with the [`rkyv`] of this crate, as in the first example.
//!
//! To get a compile error instead, enable rkyv's feature `aligned`, which cannot be combined with `unaligned`.
//!
//! # Messages
//!
//! A message is a 32-byte [`Header`] with an archive behind it. The header names the type, version and format of the
//! archive. It also has what a relay needs (priority, lifetime, offset), so dispatch, expiry and filtering never touch the
//! archive. Validation cannot tell types with the same layout apart, so the type is in the header.
//!
//! Validation refuses archives that nest deeper than [`MAX_DEPTH`], whose documentation says for which types that protects the stack.
//!
//! *Knows:* bytes, types, buffers from the pool. *Does not know:* sockets, HTTP. *Is not* a schema registry: golden bytes
//! freeze each version, and a changed type gets a new version with a conversion.
#![forbid(unsafe_code)]
#![cfg_attr(
    not(all(feature = "unaligned", feature = "zstd")),
    allow(dead_code, reason = "private helpers of the absent parts")
)]

#[cfg(feature = "unaligned")]
mod archive;
mod codec;
pub mod compat;
#[cfg(feature = "zstd")]
pub mod compress;
mod depth;
#[cfg(feature = "unaligned")]
mod encoder;
mod encoding;
#[cfg(feature = "unaligned")]
mod envelope;
mod error;
#[cfg(feature = "unaligned")]
pub mod event;
#[cfg(feature = "unaligned")]
mod extension;
mod fallback;
#[cfg(feature = "unaligned")]
mod fingerprint;
#[cfg(feature = "unaligned")]
mod header;
mod json;
mod message_cache;
mod name;
pub mod optimizer;
mod output;
mod overflow;
mod packing;
#[cfg(feature = "unaligned")]
mod registry;
mod scratch;
mod sink;
pub mod ws;

#[cfg(feature = "unaligned")]
pub use archive::{Archived, RkyvCodec, WireType};
pub use codec::Codec;
pub use depth::MAX_DEPTH;
#[cfg(feature = "unaligned")]
pub use encoder::{Encoder, HEADROOM, Stamp};
pub use encoding::{Compression, Encoding};
#[cfg(feature = "unaligned")]
pub use envelope::{Envelope, MessageMetadata, Received};
pub use error::CodecError;
#[cfg(feature = "unaligned")]
pub use extension::Terms;
pub use fallback::{
    Agreed, FallbackManager, FallbackReason, FallbackStats, JSON_SUBPROTOCOL, Peer,
    RKYV_SUBPROTOCOL, RKYV_ZSTD_SUBPROTOCOL,
};
#[cfg(feature = "unaligned")]
pub use fingerprint::fingerprint;
#[cfg(feature = "unaligned")]
pub use header::{Flags, HEADER_BYTES, Header, Priority};
pub use json::JsonCodec;
pub use name::type_id;
pub use optimizer::{OptimizationStrategy, OptimizerMode, SerializationOptimizer, TypeStats};
#[cfg(feature = "unaligned")]
pub use registry::{Checked, Read, RegistryBuilder, TypeInfo, TypeRegistry};
pub use rkyv;
pub use rkyv::string::ArchivedString;
