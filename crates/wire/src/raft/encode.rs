//! Encodes Raft messages to the same bytes as the protobuf library.
use bytes::Bytes;
use raft::prelude::{
    ConfChange, ConfChangeSingle, ConfChangeV2, ConfState, Entry, HardState, Message, Snapshot,
    SnapshotMetadata,
};
use straightway_buffer::{Reason, count_copied};

use super::proto::{ProtoWriter, bytes_len, nested_len, uint_len, varint_len};
use super::sink::{ContiguousSink, Sink, WireBuffer};
use crate::error::WireError;
use crate::frame::{begin_frame, end_frame};
use crate::header::MessageHeader;
use crate::segments::Segments;
use crate::stream::ChunkWriter;

/// The maximum size of an encoded protobuf message, in bytes.
const MAX_ENCODED_BYTES: usize = i32::MAX as usize;

/// Upper bound on the encoded size of a Raft message's integer fields and length prefixes. 15 fields take up to 11 bytes each (tag and
/// varint), and one field with a two-byte tag takes up to 12.
const MESSAGE_OVERHEAD_BYTES: usize = 15 * 11 + 12;
/// Upper bound on the encoded size of a log entry's integer fields and length prefixes: 7 values of up to 11 bytes (tag and varint).
const ENTRY_OVERHEAD_BYTES: usize = 7 * 11;

/// Encoded length of `message`.
pub fn encoded_len(message: &Message) -> usize {
    message.wire_len()
}

/// Encodes `message` with one allocation.
pub fn serialize_raft_message_fast(message: &Message) -> Result<Bytes, WireError> {
    let mut buffer = Vec::with_capacity(check_encoded_len(message.wire_len())?);
    put(message, &mut ContiguousSink(&mut buffer));
    count_gathered(LengthBound::for_message(message).payloads);
    Ok(Bytes::from(buffer))
}

/// Appends `message` to a buffer. Allocates nothing if the buffer has room.
pub fn serialize_raft_message_into(
    message: &Message,
    buffer: &mut impl WireBuffer,
) -> Result<(), WireError> {
    let bound = LengthBound::for_message(message);
    let len = check_encoded_len(bound.len())?;
    if buffer.spare() < len && buffer.spare() < message.wire_len() {
        buffer.make_room(len);
    }
    put(message, &mut ContiguousSink(buffer));
    count_gathered(bound.payloads);
    Ok(())
}

/// Encodes `message` into `sink`. Entry data is passed to the sink by reference, so that it need not be copied.
///
/// ```
/// use raft::prelude::{Entry, Message};
/// use straightway_wire::{Segments, raft as wire};
///
/// let data = bytes::Bytes::from(vec![7; 4096]);
/// let mut message = Message::default();
/// message.mut_entries().push(Entry { index: 1, term: 1, data: data.clone(), ..Entry::default() });
/// let mut segments = Segments::default();
/// wire::serialize_raft_message_vectored(&message, &mut segments)?;
/// assert_eq!(segments.finish()[1].as_ptr(), data.as_ptr());
/// # Ok::<(), straightway_wire::WireError>(())
/// ```
pub fn serialize_raft_message_vectored<S: Sink + ?Sized>(
    message: &Message,
    sink: &mut S,
) -> Result<(), WireError> {
    check_encoded_len(LengthBound::for_message(message).len())?;
    put(message, sink);
    Ok(())
}

/// Writes a Raft message to `out` as one frame, and returns `None`. If the message exceeds [`Segments::threshold`], writes nothing and
/// returns a [`ChunkWriter`] for it instead. `stream` is the id for the chunked message, and must not be in use on the connection.
///
/// # Errors
/// [`WireError::TooLarge`] if the message has more than `max_len` bytes. Nothing is written then.
pub fn encode_raft_message(
    out: &mut Segments,
    header: &MessageHeader,
    message: &Message,
    max_len: usize,
    stream: u32,
) -> Result<Option<ChunkWriter>, WireError> {
    let bound = LengthBound::for_message(message).len();
    // Compute the exact length only if the cheaper upper bound exceeds the size limit or the chunking threshold.
    if bound > max_len.min(out.threshold()) {
        let len = message.wire_len();
        if len > max_len {
            return Err(WireError::TooLarge {
                what: "a Raft message",
                len: len as u64,
                limit: max_len as u64,
            });
        }
        check_encoded_len(len)?;
        if len > out.threshold() {
            let mut whole = Segments::new(out.cut());
            whole.reserve_parts(message.entries.len());
            put(message, &mut whole);
            return ChunkWriter::of_segments(*header, whole, stream).map(Some);
        }
    }
    let frame = begin_frame(out, header);
    put(message, out);
    end_frame(out, frame)?;
    Ok(None)
}

fn check_encoded_len(len: usize) -> Result<usize, WireError> {
    if len > MAX_ENCODED_BYTES {
        let limit = MAX_ENCODED_BYTES as u64;
        return Err(WireError::TooLarge { what: "a Raft message", len: len as u64, limit });
    }
    Ok(len)
}

/// Adds `len` payload bytes to the copy statistics. Does nothing for messages without a payload, such as heartbeats.
fn count_gathered(len: usize) {
    if len > 0 {
        count_copied(len, Reason::Gather);
    }
}

/// An upper bound for the length of a message. It is faster to compute than the exact length.
struct LengthBound {
    heads: usize,
    payloads: usize,
}

impl LengthBound {
    fn for_message(message: &Message) -> Self {
        let mut bound = Self { heads: MESSAGE_OVERHEAD_BYTES, payloads: message.context.len() };
        for entry in &message.entries {
            bound.heads += ENTRY_OVERHEAD_BYTES;
            bound.payloads += entry.data.len() + entry.context.len();
        }
        if let Some(snapshot) = message.snapshot.as_ref() {
            bound.heads += nested_len(snapshot.wire_len()) - snapshot.data.len();
            bound.payloads += snapshot.data.len();
        }
        bound
    }

    fn len(&self) -> usize {
        self.heads + self.payloads
    }
}

/// Encodes a value with one allocation.
pub(super) fn to_bytes(value: &impl ProtoEncode) -> Bytes {
    let mut buffer = Vec::with_capacity(value.wire_len());
    put(value, &mut ContiguousSink(&mut buffer));
    count_copied(buffer.len(), Reason::Gather);
    Bytes::from(buffer)
}

fn put<S: Sink + ?Sized>(value: &impl ProtoEncode, sink: &mut S) {
    let mut out = ProtoWriter::new(sink);
    value.put(&mut out);
    out.flush();
}

/// A value that can be encoded. Fields that are 0 or empty are omitted.
pub(super) trait ProtoEncode {
    fn wire_len(&self) -> usize;
    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>);

    /// Encodes the value as a nested field of another message.
    #[inline]
    fn put_nested<S: Sink + ?Sized>(&self, tag: u8, out: &mut ProtoWriter<'_, S>) {
        out.tagged_varint(tag, self.wire_len() as u64);
        self.put(out);
    }
}

impl ProtoEncode for Message {
    fn wire_len(&self) -> usize {
        let numbers = uint_len(self.msg_type as u64)
            + uint_len(self.to)
            + uint_len(self.from)
            + uint_len(self.term)
            + uint_len(self.log_term)
            + uint_len(self.index)
            + uint_len(self.commit)
            + uint_len(self.commit_term)
            + uint_len(self.request_snapshot)
            + uint_len(self.reject.into())
            + uint_len(self.reject_hint)
            + uint_len(self.deprecated_priority);
        let priority =
            if self.priority == 0 { 0 } else { 2 + varint_len(self.priority.cast_unsigned()) };
        let entries: usize = self.entries.iter().map(|entry| nested_len(entry.wire_len())).sum();
        let snapshot = self.snapshot.as_ref().map_or(0, |snapshot| nested_len(snapshot.wire_len()));
        numbers + priority + entries + snapshot + bytes_len(&self.context)
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        out.uint(0x08, self.msg_type as u64);
        out.uint(0x10, self.to);
        out.uint(0x18, self.from);
        out.uint(0x20, self.term);
        out.uint(0x28, self.log_term);
        out.uint(0x30, self.index);
        for entry in &self.entries {
            entry.put_nested(0x3a, out);
        }
        out.uint(0x40, self.commit);
        out.uint(0x78, self.commit_term);
        if let Some(snapshot) = self.snapshot.as_ref() {
            snapshot.put_nested(0x4a, out);
        }
        out.uint(0x68, self.request_snapshot);
        out.uint(0x50, self.reject.into());
        out.uint(0x58, self.reject_hint);
        out.bytes(0x62, &self.context);
        out.uint(0x70, self.deprecated_priority);
        out.uint_wide([0x80, 0x01], self.priority.cast_unsigned());
    }
}

impl ProtoEncode for Entry {
    #[inline]
    fn wire_len(&self) -> usize {
        uint_len(self.entry_type as u64)
            + uint_len(self.term)
            + uint_len(self.index)
            + bytes_len(&self.data)
            + bytes_len(&self.context)
            + uint_len(self.sync_log.into())
    }

    #[inline]
    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        out.uint(0x08, self.entry_type as u64);
        out.uint(0x10, self.term);
        out.uint(0x18, self.index);
        out.bytes(0x22, &self.data);
        out.bytes(0x32, &self.context);
        out.uint(0x28, self.sync_log.into());
    }
}

impl ProtoEncode for Snapshot {
    fn wire_len(&self) -> usize {
        let metadata = self.metadata.as_ref().map_or(0, |metadata| nested_len(metadata.wire_len()));
        bytes_len(&self.data) + metadata
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        out.bytes(0x0a, &self.data);
        if let Some(metadata) = self.metadata.as_ref() {
            metadata.put_nested(0x12, out);
        }
    }
}

impl ProtoEncode for SnapshotMetadata {
    fn wire_len(&self) -> usize {
        let conf_state = self.conf_state.as_ref().map_or(0, |state| nested_len(state.wire_len()));
        conf_state + uint_len(self.index) + uint_len(self.term)
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        if let Some(conf_state) = self.conf_state.as_ref() {
            conf_state.put_nested(0x0a, out);
        }
        out.uint(0x10, self.index);
        out.uint(0x18, self.term);
    }
}

impl ProtoEncode for ConfState {
    fn wire_len(&self) -> usize {
        let lists = [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next];
        let ids = lists.into_iter().flatten().map(|id| 1 + varint_len(*id)).sum::<usize>();
        ids + uint_len(self.auto_leave.into())
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        // Write the ids unpacked, one field each, as the protobuf library does. The decoder accepts both packed and unpacked lists.
        self.voters.iter().for_each(|id| out.tagged_varint(0x08, *id));
        self.learners.iter().for_each(|id| out.tagged_varint(0x10, *id));
        self.voters_outgoing.iter().for_each(|id| out.tagged_varint(0x18, *id));
        self.learners_next.iter().for_each(|id| out.tagged_varint(0x20, *id));
        out.uint(0x28, self.auto_leave.into());
    }
}

impl ProtoEncode for HardState {
    fn wire_len(&self) -> usize {
        uint_len(self.term) + uint_len(self.vote) + uint_len(self.commit)
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        out.uint(0x08, self.term);
        out.uint(0x10, self.vote);
        out.uint(0x18, self.commit);
    }
}

impl ProtoEncode for ConfChange {
    fn wire_len(&self) -> usize {
        uint_len(self.change_type as u64)
            + uint_len(self.node_id)
            + bytes_len(&self.context)
            + uint_len(self.id)
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        out.uint(0x10, self.change_type as u64);
        out.uint(0x18, self.node_id);
        out.bytes(0x22, &self.context);
        out.uint(0x08, self.id);
    }
}

impl ProtoEncode for ConfChangeSingle {
    fn wire_len(&self) -> usize {
        uint_len(self.change_type as u64) + uint_len(self.node_id)
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        out.uint(0x08, self.change_type as u64);
        out.uint(0x10, self.node_id);
    }
}

impl ProtoEncode for ConfChangeV2 {
    fn wire_len(&self) -> usize {
        let changes: usize = self.changes.iter().map(|change| nested_len(change.wire_len())).sum();
        uint_len(self.transition as u64) + changes + bytes_len(&self.context)
    }

    fn put<S: Sink + ?Sized>(&self, out: &mut ProtoWriter<'_, S>) {
        out.uint(0x08, self.transition as u64);
        for change in &self.changes {
            change.put_nested(0x12, out);
        }
        out.bytes(0x1a, &self.context);
    }
}
