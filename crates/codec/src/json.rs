//! JSON, for browsers and for peers that cannot read this build's archives.
use serde::Serialize;
use serde::de::DeserializeOwned;
use straightway_buffer::{BufferPool, PooledBuffer};

use crate::codec::Codec;
use crate::error::CodecError;
use crate::output::{FIRST_BUFFER_BYTES, to_buffer};
use crate::sink::{Sink, append};

/// JSON through serde. Unknown fields are ignored. Missing ones take their default if the type has `#[serde(default)]`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JsonCodec;

impl JsonCodec {
    /// Appends any serialisable value as JSON.
    ///
    /// # Errors
    /// [`CodecError::Full`], [`CodecError::Json`]; the buffer is then as it was.
    pub fn encode_any<T: Serialize + ?Sized>(
        &self,
        value: &T,
        into: &mut PooledBuffer,
    ) -> Result<usize, CodecError> {
        append(into, |sink| write_json(value, sink))
    }
}

/// Writes a value as JSON.
pub(crate) fn write_json<T: Serialize + ?Sized>(
    value: &T,
    sink: &mut Sink<'_>,
) -> Result<(), CodecError> {
    let name = std::any::type_name::<T>();
    serde_json::to_writer(sink, value)
        .map_err(|error| CodecError::Json { name, reason: error.to_string() })
}

impl<T: Serialize + DeserializeOwned> Codec<T> for JsonCodec {
    type View<'a>
        = T
    where
        T: 'a;

    fn content_type(&self) -> &'static str {
        "application/json"
    }

    fn encode_into(&self, value: &T, into: &mut PooledBuffer) -> Result<usize, CodecError> {
        self.encode_any(value, into)
    }

    fn encode(&self, value: &T, pool: &BufferPool) -> Result<PooledBuffer, CodecError> {
        to_buffer(pool, FIRST_BUFFER_BYTES, 0, |sink, _| write_json(value, sink))
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        serde_json::from_slice(bytes).map_err(|error| CodecError::Json {
            name: std::any::type_name::<T>(),
            reason: error.to_string(),
        })
    }

    /// JSON has to be parsed, so the view is the value itself.
    fn access<'a>(&'a self, bytes: &'a [u8]) -> Result<T, CodecError>
    where
        T: 'a,
    {
        self.decode(bytes)
    }
}
