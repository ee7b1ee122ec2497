//! Decodes Raft messages. Entry data is sliced from the input without a copy, if the protobuf codec that raft-rs was built with allows it.
//!
//! This decoder is stricter than that of the protobuf library, which is never used on bytes from the network. It refuses
//! groups and unknown enum values, skips other unknown fields, limits counts, and allocates nothing for a length that is
//! only declared.
use bytes::Bytes;
use raft::prelude::{
    ConfChange, ConfChangeSingle, ConfChangeV2, ConfState, Entry, HardState, Message, MessageType,
    Snapshot, SnapshotMetadata,
};

use super::field::ByteField;
use super::input::IntoWireBytes;
use super::kinds::{change_type, entry_type, message_type, transition};
use super::proto::{ProtoError, ProtoReader};
use super::{MAX_CHANGES, MAX_ENTRIES, MAX_MEMBERS};
use crate::error::WireError;

/// Maximum number of entries for which memory is reserved before they are decoded.
const MAX_PREALLOCATED_ENTRIES: usize = 256;

/// Decodes a message. Its entries, contexts and snapshot are slices of `data`, or copies with
/// [`prost-codec`](crate#raft-rs-with-prost).
///
/// The contents are not checked; see [`validate`](super::validate()).
#[expect(clippy::needless_pass_by_value, reason = "a buffer, or a reference to one")]
pub fn deserialize_raft_message_fast(data: impl IntoWireBytes) -> Result<Message, WireError> {
    from_bytes(&data, "a Raft message")
}

/// Estimates the memory that a Raft message will use once decoded: `payload` itself, which the entries share, plus the entry list. This
/// only scans the bytes. Invalid messages are refused when they are decoded.
pub fn memory_of(payload: &[u8]) -> usize {
    let mut reader = ProtoReader::new(payload);
    let mut entries = 0_usize;
    while let Ok(tag) = reader.tag() {
        let passed = match tag & 7 {
            0 => reader.varint().map(drop),
            2 => reader.nested().map(drop),
            _ => reader.skip(tag, 0),
        };
        if passed.is_err() {
            break;
        }
        entries += usize::from(tag == 0x3a);
    }
    payload.len() + entries.min(MAX_ENTRIES) * size_of::<Entry>()
}

/// Decodes a `T` from protobuf bytes. `what` describes the value in error messages.
pub(super) fn from_bytes<T: ProtoDecode>(
    data: &impl IntoWireBytes,
    what: &'static str,
) -> Result<T, WireError> {
    let whole = data.whole();
    let mut source = PayloadSource { data, len: whole.len(), shared: None };
    let mut value = T::default();
    match value.take(ProtoReader::new(whole), &mut source) {
        Ok(()) => Ok(value),
        Err(fault) => Err(invalid(what, fault)),
    }
}

#[cold]
fn invalid(what: &'static str, fault: ProtoError) -> WireError {
    WireError::Invalid { what, reason: fault.text().to_owned() }
}

/// The encoded input, from which the byte fields of a decoded Raft message are sliced or copied.
pub(super) struct PayloadSource<'a, D: IntoWireBytes> {
    data: &'a D,
    len: usize,
    shared: Option<Bytes>,
}

impl<D: IntoWireBytes> PayloadSource<'_, D> {
    #[inline]
    fn bytes<F: ByteField>(&mut self, reader: &mut ProtoReader<'_>) -> Result<F, ProtoError> {
        let inside = reader.nested()?;
        if inside.is_empty() {
            return Ok(F::default());
        }
        // Compute the field's offset in the input. The subtraction cannot underflow, because the field lies within the input.
        let from = self.len - inside.bytes_to_input_end();
        Ok(F::take(self.data, &mut self.shared, from..from + inside.len()))
    }
}

/// A value that can be decoded from the fields of a protobuf message.
pub(super) trait ProtoDecode: Default {
    fn take<D: IntoWireBytes>(
        &mut self,
        reader: ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError>;

    /// Decodes the value as a nested field of another message.
    fn nested<D: IntoWireBytes>(
        reader: &mut ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<Self, ProtoError> {
        let mut value = Self::default();
        value.take(reader.nested()?, source)?;
        Ok(value)
    }
}

impl ProtoDecode for Message {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let message = self;
        let mut entries = Vec::new();
        while !reader.is_empty() {
            match reader.tag()? {
                0x08 => message.set_msg_type(message_type(reader.varint()?)?),
                0x10 => message.to = reader.varint()?,
                0x18 => message.from = reader.varint()?,
                0x20 => message.term = reader.varint()?,
                0x28 => message.log_term = reader.varint()?,
                0x30 => message.index = reader.varint()?,
                0x3a => {
                    let inside = reader.nested()?;
                    if entries.is_empty() {
                        // Estimate the number of entries from the length of the first entry. Cap the estimate, so that an unusually short
                        // first entry cannot cause a large allocation.
                        let more = reader.len() / (inside.len() + 2);
                        entries.reserve_exact((1 + more).min(MAX_PREALLOCATED_ENTRIES));
                    }
                    if entries.len() == MAX_ENTRIES {
                        return Err(ProtoError::TooManyEntries);
                    }
                    // Refuse empty entries, and more than one entry in any message but `MsgAppend`. No honest peer sends these, and a list
                    // of tiny entries would take many times the memory of the encoded message.
                    if entries.len() == 1 && message.get_msg_type() != MessageType::MsgAppend {
                        return Err(ProtoError::Entries);
                    }
                    entries.push(Entry::default());
                    if let Some(entry) = entries.last_mut() {
                        entry.take(inside, source)?;
                        if entry.index == 0 && entry.term == 0 && entry.data.is_empty() {
                            return Err(ProtoError::EmptyEntry);
                        }
                    }
                }
                0x40 => message.commit = reader.varint()?,
                0x4a if message.snapshot.is_some() => return Err(ProtoError::DuplicateField),
                0x4a => message.set_snapshot(Snapshot::nested(&mut reader, source)?),
                0x50 => message.reject = reader.flag()?,
                0x58 => message.reject_hint = reader.varint()?,
                0x62 => message.context = source.bytes(&mut reader)?,
                0x68 => message.request_snapshot = reader.varint()?,
                0x70 => message.deprecated_priority = reader.varint()?,
                0x78 => message.commit_term = reader.varint()?,
                0x80 => message.priority = reader.varint()?.cast_signed(),
                tag => reader.skip(tag, 16)?,
            }
        }
        message.entries = entries.into();
        Ok(())
    }
}

impl ProtoDecode for Entry {
    #[inline]
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let entry = self;
        while !reader.is_empty() {
            match reader.tag()? {
                0x08 => entry.set_entry_type(entry_type(reader.varint()?)?),
                0x10 => entry.term = reader.varint()?,
                0x18 => entry.index = reader.varint()?,
                0x22 => entry.data = source.bytes(&mut reader)?,
                0x28 => entry.sync_log = reader.flag()?,
                0x32 => entry.context = source.bytes(&mut reader)?,
                tag => reader.skip(tag, 6)?,
            }
        }
        Ok(())
    }
}

impl ProtoDecode for Snapshot {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let snapshot = self;
        while !reader.is_empty() {
            match reader.tag()? {
                0x0a => snapshot.data = source.bytes(&mut reader)?,
                0x12 if snapshot.metadata.is_some() => return Err(ProtoError::DuplicateField),
                0x12 => snapshot.set_metadata(SnapshotMetadata::nested(&mut reader, source)?),
                tag => reader.skip(tag, 2)?,
            }
        }
        Ok(())
    }
}

impl ProtoDecode for SnapshotMetadata {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let metadata = self;
        while !reader.is_empty() {
            match reader.tag()? {
                0x0a if metadata.conf_state.is_some() => return Err(ProtoError::DuplicateField),
                0x0a => metadata.set_conf_state(ConfState::nested(&mut reader, source)?),
                0x10 => metadata.index = reader.varint()?,
                0x18 => metadata.term = reader.varint()?,
                tag => reader.skip(tag, 3)?,
            }
        }
        Ok(())
    }
}

impl ProtoDecode for ConfState {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        _source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let state = self;
        while !reader.is_empty() {
            let tag = reader.tag()?;
            let list = match tag >> 3 {
                1 => &mut state.voters,
                2 => &mut state.learners,
                3 => &mut state.voters_outgoing,
                4 => &mut state.learners_next,
                5 if tag == 0x28 => {
                    state.auto_leave = reader.flag()?;
                    continue;
                }
                _ => {
                    reader.skip(tag, 5)?;
                    continue;
                }
            };
            match tag & 7 {
                0 => push_member(list, reader.varint()?)?,
                // A packed repeated field.
                2 => {
                    let mut packed = reader.nested()?;
                    while !packed.is_empty() {
                        push_member(list, packed.varint()?)?;
                    }
                }
                _ => return Err(ProtoError::WireType),
            }
        }
        Ok(())
    }
}

fn push_member(list: &mut Vec<u64>, id: u64) -> Result<(), ProtoError> {
    if list.len() == MAX_MEMBERS {
        return Err(ProtoError::TooManyMembers);
    }
    list.push(id);
    Ok(())
}

impl ProtoDecode for HardState {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        _source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let state = self;
        while !reader.is_empty() {
            match reader.tag()? {
                0x08 => state.term = reader.varint()?,
                0x10 => state.vote = reader.varint()?,
                0x18 => state.commit = reader.varint()?,
                tag => reader.skip(tag, 3)?,
            }
        }
        Ok(())
    }
}

impl ProtoDecode for ConfChange {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let change = self;
        while !reader.is_empty() {
            match reader.tag()? {
                0x08 => change.id = reader.varint()?,
                0x10 => change.set_change_type(change_type(reader.varint()?)?),
                0x18 => change.node_id = reader.varint()?,
                0x22 => change.context = source.bytes(&mut reader)?,
                tag => reader.skip(tag, 4)?,
            }
        }
        Ok(())
    }
}

impl ProtoDecode for ConfChangeSingle {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        _source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let change = self;
        while !reader.is_empty() {
            match reader.tag()? {
                0x08 => change.set_change_type(change_type(reader.varint()?)?),
                0x10 => change.node_id = reader.varint()?,
                tag => reader.skip(tag, 2)?,
            }
        }
        Ok(())
    }
}

impl ProtoDecode for ConfChangeV2 {
    fn take<D: IntoWireBytes>(
        &mut self,
        mut reader: ProtoReader<'_>,
        source: &mut PayloadSource<'_, D>,
    ) -> Result<(), ProtoError> {
        let change = self;
        while !reader.is_empty() {
            match reader.tag()? {
                0x08 => change.set_transition(transition(reader.varint()?)?),
                0x12 if change.changes.len() == MAX_CHANGES => {
                    return Err(ProtoError::TooManyChanges);
                }
                0x12 => {
                    let single = ConfChangeSingle::nested(&mut reader, source)?;
                    change.mut_changes().push(single);
                }
                0x1a => change.context = source.bytes(&mut reader)?,
                tag => reader.skip(tag, 3)?,
            }
        }
        Ok(())
    }
}
