//! Codecs between values and vectors of bytes.
use std::fmt;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::archive::{self, Archivable};
use super::error::CodecError;
use crate::encoding::Encoding;
use crate::output::to_vec;

/// An encoding of values of type `T`.
pub trait Codec<T> {
    /// Encodes a value.
    ///
    /// # Errors
    /// [`CodecError::SerializationFailed`].
    fn encode(&self, message: &T) -> Result<Vec<u8>, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// [`CodecError::DeserializationFailed`].
    fn decode(&self, data: &[u8]) -> Result<T, CodecError>;

    /// The media type of the bytes.
    fn content_type(&self) -> &'static str;
}

/// Implements `Default`, `Clone`, `Copy` and `Debug` for a stateless codec. `derive` would add unwanted bounds on `T`.
macro_rules! stateless {
    ($name:ident) => {
        impl<T> Default for $name<T> {
            fn default() -> Self {
                Self::new()
            }
        }

        impl<T> Clone for $name<T> {
            fn clone(&self) -> Self {
                *self
            }
        }

        impl<T> Copy for $name<T> {}

        impl<T> fmt::Debug for $name<T> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($name))
            }
        }
    };
}

/// A codec that encodes any [`Archivable`] type as an rkyv archive of up to 2 GiB.
///
/// Decoding validates the bytes, with a [limit on depth](Archivable). They may start at any address. An archive does not name its type,
/// so **that of another type with the same layout decodes without an error**, to a wrong value.
pub struct RkyvCodec<T>(PhantomData<fn() -> T>);

/// JSON through serde, for peers that cannot read archives.
pub struct JsonCodec<T>(PhantomData<fn() -> T>);

stateless!(RkyvCodec);
stateless!(JsonCodec);

impl<T> RkyvCodec<T> {
    /// Creates the codec, which has no state.
    pub const fn new() -> Self {
        Self(PhantomData)
    }
}

impl<T: Archivable> RkyvCodec<T> {
    /// Validates the bytes and reads the value in place. Without the feature `unaligned`, they must be aligned to 16 bytes.
    ///
    /// # Errors
    /// [`CodecError::DeserializationFailed`].
    pub fn access<'a>(&self, data: &'a [u8]) -> Result<&'a T::Archived, CodecError> {
        archive::access::<T>(data)
    }
}

impl<T: Archivable> Codec<T> for RkyvCodec<T> {
    #[inline]
    fn encode(&self, message: &T) -> Result<Vec<u8>, CodecError> {
        archive::encode(&[], message, Vec::with_capacity)
    }

    fn decode(&self, data: &[u8]) -> Result<T, CodecError> {
        archive::decode(data)
    }

    fn content_type(&self) -> &'static str {
        Encoding::Rkyv.content_type()
    }
}

impl<T> JsonCodec<T> {
    /// Creates the codec, which has no state.
    pub const fn new() -> Self {
        Self(PhantomData)
    }
}

impl<T: Serialize + DeserializeOwned> Codec<T> for JsonCodec<T> {
    fn encode(&self, message: &T) -> Result<Vec<u8>, CodecError> {
        encode_json(message, Vec::with_capacity)
    }

    fn decode(&self, data: &[u8]) -> Result<T, CodecError> {
        serde_json::from_slice(data).map_err(CodecError::deserialization)
    }

    fn content_type(&self) -> &'static str {
        Encoding::Json.content_type()
    }
}

/// Serialises a value as JSON into a vector obtained from `allocate`.
pub(super) fn encode_json<T: Serialize>(
    value: &T,
    allocate: impl FnMut(usize) -> Vec<u8>,
) -> Result<Vec<u8>, CodecError> {
    to_vec(allocate, |sink, _| serde_json::to_writer(sink, value))
        .map_err(CodecError::serialization)
}
