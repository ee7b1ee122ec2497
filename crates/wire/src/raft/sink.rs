//! Destinations for encoded Raft messages: a list of parts, or one buffer.
use bytes::{Bytes, BytesMut};

use crate::segments::Segments;

/// A destination for an encoded Raft message. It must copy the tags, lengths and numbers passed to [`Sink::head`], but may hold payloads by
/// reference.
pub trait Sink {
    /// Appends encoded tags, lengths and numbers.
    fn head(&mut self, bytes: &[u8]);
    /// Appends the bytes of an entry, a snapshot or a context.
    fn payload(&mut self, bytes: &Bytes);
    /// Appends a payload that must be copied. With [`prost-codec`](crate#raft-rs-with-prost), that applies to every payload. The default
    /// implementation calls [`Sink::head`].
    #[inline]
    fn borrowed_payload(&mut self, bytes: &[u8]) {
        self.head(bytes);
    }
}

/// Payloads shorter than [`Segments::cut`] are copied, others are kept by reference.
impl Sink for Segments {
    fn head(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }

    fn payload(&mut self, bytes: &Bytes) {
        if bytes.len() < self.cut() {
            self.push_copy(bytes);
        } else {
            self.push(bytes.clone());
        }
    }

    fn borrowed_payload(&mut self, bytes: &[u8]) {
        self.push_copy(bytes);
    }
}

/// A buffer that a message can be appended to: `Vec<u8>` or [`BytesMut`].
pub trait WireBuffer: sealed::Sealed {
    /// Returns the number of bytes that can be appended without reallocating.
    #[doc(hidden)]
    fn spare(&self) -> usize;
    /// Reserves capacity for at least `len` more bytes.
    #[doc(hidden)]
    fn make_room(&mut self, len: usize);
    /// Appends bytes to the buffer.
    #[doc(hidden)]
    fn append(&mut self, bytes: &[u8]);
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for Vec<u8> {}
    impl Sealed for bytes::BytesMut {}
}

macro_rules! wire_buffer {
    ($type:ty) => {
        impl WireBuffer for $type {
            fn spare(&self) -> usize {
                self.capacity() - self.len()
            }

            fn make_room(&mut self, len: usize) {
                self.reserve(len);
            }

            #[inline]
            fn append(&mut self, bytes: &[u8]) {
                self.extend_from_slice(bytes);
            }
        }
    };
}
wire_buffer!(Vec<u8>);
wire_buffer!(BytesMut);

/// A sink that copies the whole encoded message into one buffer. The caller must update the copy statistics.
pub(super) struct ContiguousSink<'a, B: WireBuffer>(pub(super) &'a mut B);

impl<B: WireBuffer> Sink for ContiguousSink<'_, B> {
    #[inline]
    fn head(&mut self, bytes: &[u8]) {
        self.0.append(bytes);
    }

    #[inline]
    fn payload(&mut self, bytes: &Bytes) {
        self.0.append(bytes);
    }
}
