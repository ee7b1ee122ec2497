//! Abstracts over the byte fields of raft-rs messages, which are `Bytes` or `Vec<u8>` depending on the protobuf codec.
//!
//! raft-rs is built with either `protobuf-codec` or `prost-codec`, and this crate cannot detect which. It therefore implements one trait
//! for both field types, and the compiler picks the implementation.
use std::ops::{Deref, Range};

use bytes::Bytes;
use straightway_buffer::{Reason, count_copied};

use super::input::IntoWireBytes;
use super::sink::Sink;

/// A byte-string field (`data` or `context`) of a Raft entry, snapshot or message.
pub(super) trait ByteField: Default + Deref<Target = [u8]> {
    /// Passes the bytes to a sink, by reference if the type can be shared.
    fn put<S: Sink + ?Sized>(&self, sink: &mut S);

    /// Creates the field from the bytes of `input` in `range`. If `input` is borrowed, `shared` can cache one reference-counted copy of it,
    /// from which all fields of the message are sliced.
    fn take(input: &impl IntoWireBytes, shared: &mut Option<Bytes>, range: Range<usize>) -> Self;
}

/// The type of byte fields with `protobuf-codec`.
impl ByteField for Bytes {
    #[inline]
    fn put<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.payload(self);
    }

    #[inline]
    fn take(input: &impl IntoWireBytes, shared: &mut Option<Bytes>, range: Range<usize>) -> Self {
        input.share(shared, range)
    }
}

/// The type of byte fields with `prost-codec`. A vector cannot share its memory, so it is copied
/// once in each direction.
impl ByteField for Vec<u8> {
    #[inline]
    fn put<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.borrowed_payload(self);
    }

    #[inline]
    fn take(input: &impl IntoWireBytes, _shared: &mut Option<Bytes>, range: Range<usize>) -> Self {
        count_copied(range.len(), Reason::Gather);
        input.whole()[range].to_vec()
    }
}
