//! The buffers that a builder appends packets to.
use std::marker::PhantomData;
use std::ops::DerefMut;

use bytes::{BufMut, BytesMut};
use straightway_buffer::{AppendBuffer, BufferError, PooledBuffer, StackBuffer, ZeroCopyBuffer};

/// A buffer that [`build_into`](super::PacketBuilder::build_into) appends to.
///
/// | buffer | if the packet does not fit |
/// |---|---|
/// | [`BytesMut`], `Vec<u8>`, [`PacketBuffer`](straightway_buffer::packet::PacketBuffer) | it grows |
/// | [`PooledBuffer`], [`ZeroCopyBuffer`], [`AppendBuffer`], [`StackBuffer`] | an error, and the buffer is unchanged |
/// | a type that dereferences to one of these, such as a `Box` or the guard of a lock | as that buffer |
///
/// The compiler infers `Via`, the chain of dereferences that leads to the buffer. The trait is sealed.
pub trait PacketSink<Via>: Append<Via> {}

impl<B: Append<Via> + ?Sized, Via> PacketSink<Via> for B {}

pub trait Append<Via> {
    /// Appends `headers` and `payload`. On error, the buffer is unchanged.
    fn append_packet(&mut self, headers: &[u8], payload: &[u8]) -> Result<(), BufferError>;
}

/// Marks a sink type that is itself a buffer, so it needs no dereferencing.
pub enum Direct {}

/// Marks a sink type that reaches its buffer through `Deref`. `Via` describes the remaining dereferences.
///
/// Deref coercion does not apply to generic arguments, so a blanket impl covers wrappers such as `Box`. The buffers implement `DerefMut`
/// too, so the blanket impl would overlap with their impls without this marker.
pub struct Dereferenced<Via>(PhantomData<Via>);

impl<B: DerefMut<Target: Append<Via>> + ?Sized, Via> Append<Dereferenced<Via>> for B {
    #[inline]
    fn append_packet(&mut self, headers: &[u8], payload: &[u8]) -> Result<(), BufferError> {
        B::Target::append_packet(self, headers, payload)
    }
}

macro_rules! growing {
    ($buffer:ty) => {
        impl Append<Direct> for $buffer {
            #[inline]
            fn append_packet(&mut self, headers: &[u8], payload: &[u8]) -> Result<(), BufferError> {
                self.reserve(headers.len() + payload.len());
                self.extend_from_slice(headers);
                self.extend_from_slice(payload);
                Ok(())
            }
        }
    };
}

macro_rules! fixed {
    ($buffer:ty $(, const $size:ident)?) => {
        impl$(<const $size: usize>)? Append<Direct> for $buffer {
            #[inline]
            fn append_packet(&mut self, headers: &[u8], payload: &[u8]) -> Result<(), BufferError> {
                let len = headers.len() + payload.len();
                let capacity = self.remaining_mut();
                if len > capacity {
                    return Err(BufferError::BeyondCapacity { len, capacity });
                }
                self.put_slice(headers);
                self.put_slice(payload);
                Ok(())
            }
        }
    };
}

growing!(BytesMut);
growing!(Vec<u8>);
fixed!(PooledBuffer);
fixed!(ZeroCopyBuffer);
fixed!(AppendBuffer);
fixed!(StackBuffer<N>, const N);
