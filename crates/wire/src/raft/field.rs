//! The byte strings in the structures of raft-rs, whose type depends on the codec that it is built with.
//!
//! A program can enable only one of `protobuf-codec` and `prost-codec`, and this crate cannot ask which. So the compiler chooses
//! by the type of the field.
use std::ops::{Deref, Range};

use bytes::Bytes;
use straightway_buffer::{Reason, count_copied};

use super::input::IntoWireBytes;
use super::sink::Sink;

/// A byte-string field (`data` or `context`) of a Raft entry, snapshot or message.
pub(super) trait ByteField: Default + Deref<Target = [u8]> {
    /// Passes the bytes to a sink, by reference if the type can be shared.
    fn put<S: Sink + ?Sized>(&self, sink: &mut S);

    /// Creates the field from the bytes of `input` in `range`. `shared` caches a reference-counted copy of borrowed input, so that all
    /// fields can share one copy.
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
