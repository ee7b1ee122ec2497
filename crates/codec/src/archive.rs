//! rkyv archives: values that are read in place, without parsing.
//!
//! The format depends on three features of the `rkyv` crate, which this crate's feature `unaligned` sets: little-endian,
//! unaligned, 32-bit relative pointers. Unaligned archives can be read at any offset of a network buffer (aligned ones would
//! have to be copied seven times out of eight) and cost nothing on x86-64. A build with other features does not compile.
use rkyv::api::access_with_context;
use rkyv::api::low::{LowDeserializer, LowSerializer, LowValidator, to_bytes_in_with_alloc};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Failure;
use rkyv::ser::allocator::{Arena, ArenaHandle};
use rkyv::validation::Validator;
use rkyv::{Archive, Deserialize, Portable, Serialize};
use straightway_buffer::{BufferPool, PooledBuffer};

use crate::codec::Codec;
use crate::depth::{max_depth, validator};
use crate::error::CodecError;
use crate::output::{FIRST_BUFFER_BYTES, to_buffer};
use crate::scratch::with_scratch;
use crate::sink::{Sink, append};

const _: () = assert!(
    align_of::<rkyv::Archived<u64>>() == 1 && size_of::<rkyv::Archived<usize>>() == 4,
    "rkyv must be built with `unaligned` and `pointer_width_32`"
);

/// The archived form of a type.
pub type Archived<T> = <T as Archive>::Archived;

/// A message type that can be sent as an rkyv archive or as JSON. Once a version of the type is published, its layout must not change, so a
/// changed type needs a new `VERSION`.
///
/// A type may hold text, vectors, options, numbers, arrays, enums, maps and boxes, but no `Rc` or `Arc`.
///
/// **Recursive types have a depth limit.** This crate rejects an archive that nests deeper than [`MAX_DEPTH`](crate::MAX_DEPTH) allows,
/// with [`CodecError::Invalid`]. rkyv's own `access` and `from_bytes` have no limit, so deeply nested input from a peer would overflow the
/// stack and abort the process.
pub trait WireType:
    Archive<
        Archived: Portable
                      + for<'a> CheckBytes<LowValidator<'a, Failure>>
                      + Deserialize<Self, LowDeserializer<Failure>>,
    > + for<'a, 'b> Serialize<LowSerializer<&'a mut Sink<'b>, ArenaHandle<'a>, Failure>>
    + serde::Serialize
    + serde::de::DeserializeOwned
    + 'static
{
    /// The type's name on the wire; the same for all its versions.
    const NAME: &'static str;
    /// The type's version, from 1.
    const VERSION: u16;

    /// Returns a sample value, from which the checksum of the type's layout is computed. Every field should differ from its default, so
    /// that the archive shows the whole layout.
    fn example() -> Self;
}

/// The rkyv encoding.
///
/// A bare archive does not name its type, so **that of another type with the same layout decodes without an error**, to a wrong value. An
/// [`Envelope`](crate::Envelope) names the type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RkyvCodec;

impl RkyvCodec {
    /// Appends the archive of any value that rkyv can serialise, such as a borrowed form of an
    /// event.
    ///
    /// # Errors
    /// [`CodecError::Full`]; the buffer is then as it was.
    pub fn encode_any<T>(&self, value: &T, into: &mut PooledBuffer) -> Result<usize, CodecError>
    where
        T: for<'a, 'b> Serialize<LowSerializer<&'a mut Sink<'b>, ArenaHandle<'a>, Failure>>,
    {
        with_scratch(|scratch| append(into, |sink| write_archive(value, sink, &mut scratch.arena)))
    }
}

/// Serialises `value` with rkyv into `sink`, using `arena` as scratch memory.
#[inline]
pub(crate) fn write_archive<T>(
    value: &T,
    sink: &mut Sink<'_>,
    arena: &mut Arena,
) -> Result<(), CodecError>
where
    T: for<'a, 'b> Serialize<LowSerializer<&'a mut Sink<'b>, ArenaHandle<'a>, Failure>>,
{
    let start = sink.len();
    sink.begin_archive();
    let outcome = to_bytes_in_with_alloc::<_, _, Failure>(value, &mut *sink, arena.acquire());
    let name = std::any::type_name::<T>;
    outcome.map(drop).map_err(|_| CodecError::Invalid { name: name(), len: sink.len() - start })
}

/// Validates `bytes` and returns the archived value without copying.
///
/// # Errors
/// [`CodecError::Invalid`] if a pointer, length, enum tag or string is invalid, or if the archive nests too deeply.
pub(crate) fn view<T: WireType>(bytes: &[u8]) -> Result<&Archived<T>, CodecError> {
    let mut context = Validator::new(validator(bytes, max_depth::<Archived<T>>()), ());
    access_with_context::<Archived<T>, _, Failure>(bytes, &mut context)
        .map_err(|_| CodecError::Invalid { name: T::NAME, len: bytes.len() })
}

/// Rebuilds a value from its archived form.
pub(crate) fn deserialize_archived<T: WireType>(archived: &Archived<T>) -> Result<T, CodecError> {
    rkyv::api::low::deserialize::<T, Failure>(archived)
        .map_err(|_| CodecError::Invalid { name: T::NAME, len: 0 })
}

impl<T: WireType> Codec<T> for RkyvCodec {
    type View<'a>
        = &'a Archived<T>
    where
        T: 'a;

    fn content_type(&self) -> &'static str {
        "application/rkyv"
    }

    fn encode_into(&self, value: &T, into: &mut PooledBuffer) -> Result<usize, CodecError> {
        self.encode_any(value, into)
    }

    #[inline]
    fn encode(&self, value: &T, pool: &BufferPool) -> Result<PooledBuffer, CodecError> {
        to_buffer(pool, FIRST_BUFFER_BYTES, 0, |sink, arena| write_archive(value, sink, arena))
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        deserialize_archived(view::<T>(bytes)?)
    }

    fn access<'a>(&'a self, bytes: &'a [u8]) -> Result<&'a Archived<T>, CodecError>
    where
        T: 'a,
    {
        view::<T>(bytes)
    }
}
