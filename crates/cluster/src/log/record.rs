//! The format of the log's records, written and read without I/O.
//!
//! A record's checksum covers the segment's secret salt and the record's offset. This rejects stale records in a recycled segment, payloads
//! that look like records, and records at the wrong offset. The checksum also covers the previous record's checksum and the batch number.
use bytes::Bytes;
use raft::prelude::{ConfState, Entry, EntryType, HardState};
use straightway_wire::Crc32c;

use super::LogMark;

/// Length of a record's header in bytes.
pub(super) const RECORD_HEADER_BYTES: usize = 40;
/// Alignment of records.
pub(super) const ALIGN: usize = 8;
/// The size of the payload prefix that stores the length of a Raft entry's `context`. Entries with an empty `context` have no prefix.
const CONTEXT_PREFIX_BYTES: usize = 8;

/// The flag that marks the last record of a batch. A batch without such a record is incomplete.
pub(super) const FLAG_LAST: u8 = 0x80;
/// Flag on a compaction record that discards all entries written before it.
pub(super) const FLAG_REPLACES: u8 = 0x10;
const FLAG_CONTEXT: u8 = 0x01;
const FLAG_SYNC_LOG: u8 = 0x02;
const TYPE_SHIFT: u8 = 2;
const TYPE_MASK: u8 = 0x0c;

/// The kind of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// The first record of a segment. It holds the index and term at which the log ended when the segment was started.
    Start = 1,
    /// A Raft log entry.
    Entry = 2,
    /// Raft's current term, vote and commit index.
    HardState = 3,
    /// A compaction point: the state machine has durably stored all entries up to and including the record's index.
    Mark = 4,
    /// Discards the entries from the record's index onward.
    Truncate = 5,
}

impl RecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Start, Self::Entry, Self::HardState, Self::Mark, Self::Truncate]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }

    fn allows_flags(self, flags: u8) -> bool {
        let allowed_flags = match self {
            Self::Entry => FLAG_CONTEXT | FLAG_SYNC_LOG | TYPE_MASK,
            Self::Mark => FLAG_REPLACES,
            Self::Start | Self::HardState | Self::Truncate => 0,
        };
        flags & !(allowed_flags | FLAG_LAST) == 0
    }
}

/// The length of a record with header and padding.
pub(super) const fn padded_record_len(payload_len: usize) -> usize {
    (RECORD_HEADER_BYTES + payload_len).next_multiple_of(ALIGN)
}

/// Returns the payload length of the record that stores `entry`.
pub(super) fn entry_len(entry: &Entry) -> usize {
    let prefix_len = if entry.context.is_empty() { 0 } else { CONTEXT_PREFIX_BYTES };
    prefix_len + entry.data.len() + entry.context.len()
}

/// The payload length of a hard state record, in bytes.
pub(super) const HARD_STATE_LEN: usize = 8;

/// Encodes the record payload for a compaction point.
pub(super) fn mark_payload(mark: &LogMark) -> Vec<u8> {
    let conf = &mark.conf_state;
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    let mut out = Vec::with_capacity(24 + 8 * lists.iter().map(|list| list.len()).sum::<usize>());
    out.extend_from_slice(&u64::from(conf.auto_leave).to_le_bytes());
    for list in lists {
        // The member count always fits in a `u32`, because no Raft message is large enough to list more members.
        out.extend_from_slice(&u32::try_from(list.len()).unwrap_or(u32::MAX).to_le_bytes());
    }
    for id in lists.into_iter().flatten() {
        out.extend_from_slice(&id.to_le_bytes());
    }
    out
}

fn read_conf(payload: &[u8]) -> Option<ConfState> {
    let (auto_leave, mut rest) = payload.split_first_chunk()?;
    let mut lens = [0; 4];
    for len in &mut lens {
        let (count, after) = rest.split_first_chunk()?;
        *len = u32::from_le_bytes(*count) as usize;
        rest = after;
    }
    let mut read_ids = |len: usize| {
        let (list, after) = rest.split_at_checked(len.checked_mul(8)?)?;
        rest = after;
        Some(list.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect::<Vec<_>>())
    };
    let [voters, learners, voters_outgoing, learners_next] = lens;
    let conf = ConfState {
        voters: read_ids(voters)?,
        learners: read_ids(learners)?,
        voters_outgoing: read_ids(voters_outgoing)?,
        learners_next: read_ids(learners_next)?,
        auto_leave: u64::from_le_bytes(*auto_leave) != 0,
        ..ConfState::default()
    };
    rest.is_empty().then_some(conf)
}

/// The header of a record that is being written.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordHeader {
    pub(super) kind: RecordKind,
    pub(super) flags: u8,
    pub(super) batch_number: u64,
    pub(super) term: u64,
    pub(super) index: u64,
    /// The checksum of the previous record.
    pub(super) prev_checksum: u32,
}

impl RecordHeader {
    /// Encodes the header of a record with `payload` at `offset` in the segment. Returns the header bytes and the record's checksum.
    fn seal(&self, salt: u64, offset: u64, payload: &[&[u8]]) -> ([u8; RECORD_HEADER_BYTES], u32) {
        let len: usize = payload.iter().map(|part| part.len()).sum();
        let mut header = [0; RECORD_HEADER_BYTES];
        // The length fits, because a batch stays within a segment, which is shorter than 4 GiB.
        header[..4].copy_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes());
        header[4] = self.kind as u8;
        header[5] = self.flags;
        header[6..8].copy_from_slice(&salt_tag(salt));
        header[8..16].copy_from_slice(&self.batch_number.to_le_bytes());
        header[16..24].copy_from_slice(&self.term.to_le_bytes());
        header[24..32].copy_from_slice(&self.index.to_le_bytes());
        header[32..36].copy_from_slice(&self.prev_checksum.to_le_bytes());
        let checksum = record_checksum(salt, offset, &header, payload);
        header[36..].copy_from_slice(&checksum.to_le_bytes());
        (header, checksum)
    }
}

/// Returns the two low bytes of the segment's salt. Each record carries them, so most garbage is rejected without computing a checksum.
fn salt_tag(salt: u64) -> [u8; 2] {
    let [a, b, ..] = salt.to_le_bytes();
    [a, b]
}

fn record_checksum(
    salt: u64,
    offset: u64,
    header: &[u8; RECORD_HEADER_BYTES],
    payload: &[&[u8]],
) -> u32 {
    let mut prefix = [0; 16 + 36];
    prefix[..8].copy_from_slice(&salt.to_le_bytes());
    prefix[8..16].copy_from_slice(&offset.to_le_bytes());
    prefix[16..].copy_from_slice(&header[..36]);
    let mut crc = Crc32c::default();
    crc.update(&prefix);
    for part in payload {
        crc.update(part);
    }
    crc.sum()
}

/// A batch of log records, encoded for a vectored write. Holds the record headers and small payloads. Entry data is not copied here, but is
/// interleaved during the write.
#[derive(Debug, Default)]
pub(super) struct EncodedBatch {
    pub(super) headers: Vec<u8>,
    /// The offsets in the `headers` buffer at which entry data is interleaved during the write.
    pub(super) data_offsets: Vec<usize>,
    /// The total size in bytes of the Raft entries' data. This data is not in `headers`. The vectored write takes it from the entries' own
    /// buffers, and puts it between the record headers.
    pub(super) entry_bytes: usize,
    salt: u64,
    offset: u64,
    sequence: u64,
    last_checksum: u32,
}

impl EncodedBatch {
    /// Resets the buffer for batch number `sequence`, to be written at offset `offset` of a segment. `salt` is the segment's checksum salt,
    /// and `last_checksum` is the checksum of the preceding record.
    pub(super) fn begin(&mut self, salt: u64, offset: u64, sequence: u64, last_checksum: u32) {
        self.headers.clear();
        self.data_offsets.clear();
        self.entry_bytes = 0;
        self.salt = salt;
        self.offset = offset;
        self.sequence = sequence;
        self.last_checksum = last_checksum;
    }

    /// Returns the encoded size of the batch so far, in bytes.
    pub(super) fn len(&self) -> usize {
        self.headers.len() + self.entry_bytes
    }

    /// Returns the checksum of the last record. The next record includes it, which chains the records together.
    pub(super) fn last_checksum(&self) -> u32 {
        self.last_checksum
    }

    fn push_header(
        &mut self,
        kind: RecordKind,
        flags: u8,
        term_and_index: (u64, u64),
        payload: &[&[u8]],
    ) {
        let (term, index) = term_and_index;
        let header = RecordHeader {
            kind,
            flags,
            batch_number: self.sequence,
            term,
            index,
            prev_checksum: self.last_checksum,
        };
        let (bytes, checksum) = header.seal(self.salt, self.offset + self.len() as u64, payload);
        self.headers.extend_from_slice(&bytes);
        self.last_checksum = checksum;
    }

    fn pad(&mut self) {
        let len = self.len();
        self.headers.resize(self.headers.len() + (len.next_multiple_of(ALIGN) - len), 0);
    }

    /// Appends a metadata record (any kind but a Raft entry), copying `payload` into the buffer.
    pub(super) fn push_metadata(
        &mut self,
        kind: RecordKind,
        flags: u8,
        term: u64,
        index: u64,
        payload: &[u8],
    ) {
        self.push_header(kind, flags, (term, index), &[payload]);
        self.headers.extend_from_slice(payload);
        self.pad();
    }

    /// Appends a record with Raft's term, vote and commit index.
    pub(super) fn push_hard_state(&mut self, flags: u8, state: &HardState) {
        self.push_metadata(
            RecordKind::HardState,
            flags,
            state.term,
            state.commit,
            &state.vote.to_le_bytes(),
        );
    }

    /// Appends the record for a Raft entry. The entry's data is not copied. Only its position is noted, for the later vectored write.
    pub(super) fn push_entry(&mut self, flags: u8, entry: &Entry) {
        let mut flags = flags | ((entry.entry_type as u8) << TYPE_SHIFT);
        if entry.sync_log {
            flags |= FLAG_SYNC_LOG;
        }
        let mut len_prefix = [0; CONTEXT_PREFIX_BYTES];
        let mut prefix: &[u8] = &[];
        if !entry.context.is_empty() {
            flags |= FLAG_CONTEXT;
            let context_len = u32::try_from(entry.context.len()).unwrap_or(u32::MAX);
            len_prefix[..4].copy_from_slice(&context_len.to_le_bytes());
            prefix = &len_prefix;
        }
        let payload = [prefix, &entry.data, &entry.context];
        self.push_header(RecordKind::Entry, flags, (entry.term, entry.index), &payload);
        self.headers.extend_from_slice(prefix);
        let entry_bytes = entry.data.len() + entry.context.len();
        if entry_bytes > 0 {
            self.data_offsets.push(self.headers.len());
            self.entry_bytes += entry_bytes;
        }
        self.pad();
    }
}

/// A record with a valid checksum.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordView<'a> {
    pub(super) header: RecordHeader,
    pub(super) checksum: u32,
    /// The segment offset just past the record and its padding.
    pub(super) end: usize,
    payload: &'a [u8],
}

/// The content of a record.
#[derive(Debug)]
pub(super) enum RecordContent {
    Start { term: u64, index: u64 },
    Entry(Entry),
    HardState(HardState),
    Mark { mark: LogMark, replaces: bool },
    Truncate { from: u64 },
}

/// Reads the record at `offset` of `segment`, and verifies its checksum with the segment's `salt`. Returns `None` if no valid record starts
/// there.
pub(super) fn read(segment: &[u8], offset: usize, salt: u64) -> Option<RecordView<'_>> {
    let (bytes, rest) = segment.get(offset..)?.split_first_chunk::<RECORD_HEADER_BYTES>()?;
    // Check the kind, salt tag and flags first, because they reject most garbage without computing a checksum.
    let kind = RecordKind::from_byte(bytes[4])?;
    if bytes[6..8] != salt_tag(salt) || !kind.allows_flags(bytes[5]) {
        return None;
    }
    let payload = rest.get(..u32_at(bytes, 0) as usize)?;
    let checksum = record_checksum(salt, offset as u64, bytes, &[payload]);
    let header = RecordHeader {
        kind,
        flags: bytes[5],
        batch_number: u64_at(bytes, 8),
        term: u64_at(bytes, 16),
        index: u64_at(bytes, 24),
        prev_checksum: u32_at(bytes, 32),
    };
    let end = offset.checked_add(padded_record_len(payload.len()))?;
    (checksum == u32_at(bytes, 36)).then_some(RecordView { header, checksum, end, payload })
}

fn u32_at(header: &[u8; RECORD_HEADER_BYTES], offset: usize) -> u32 {
    let mut bytes = [0; 4];
    bytes.copy_from_slice(&header[offset..offset + 4]);
    u32::from_le_bytes(bytes)
}

fn u64_at(header: &[u8; RECORD_HEADER_BYTES], offset: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&header[offset..offset + 8]);
    u64::from_le_bytes(bytes)
}

impl RecordView<'_> {
    /// Whether this is the last record of its batch.
    pub(super) fn is_last(&self) -> bool {
        self.header.flags & FLAG_LAST != 0
    }

    /// Decodes the record into an owned value. Returns `None` if the payload is not valid for the record's kind.
    pub(super) fn parse_content(&self) -> Option<RecordContent> {
        let RecordHeader { kind, flags, term, index, .. } = self.header;
        Some(match kind {
            RecordKind::Start => RecordContent::Start { term, index },
            RecordKind::Truncate => RecordContent::Truncate { from: index },
            RecordKind::HardState => {
                let vote = u64::from_le_bytes(self.payload.try_into().ok()?);
                RecordContent::HardState(HardState {
                    term,
                    vote,
                    commit: index,
                    ..HardState::default()
                })
            }
            RecordKind::Mark => {
                let mark = LogMark { index, term, conf_state: read_conf(self.payload)? };
                RecordContent::Mark { mark, replaces: flags & FLAG_REPLACES != 0 }
            }
            RecordKind::Entry => RecordContent::Entry(self.entry()?),
        })
    }

    fn entry(&self) -> Option<Entry> {
        let RecordHeader { flags, term, index, .. } = self.header;
        let entry_type = match (flags & TYPE_MASK) >> TYPE_SHIFT {
            0 => EntryType::EntryNormal,
            1 => EntryType::EntryConfChange,
            2 => EntryType::EntryConfChangeV2,
            _ => return None,
        };
        let sync_log = flags & FLAG_SYNC_LOG != 0;
        let mut entry = Entry { entry_type, sync_log, term, index, ..Entry::default() };
        let mut data = self.payload;
        if flags & FLAG_CONTEXT != 0 {
            let (len_prefix, data_and_context) =
                data.split_first_chunk::<CONTEXT_PREFIX_BYTES>()?;
            let [a, b, c, d, ..] = *len_prefix;
            let context_len = u32::from_le_bytes([a, b, c, d]) as usize;
            let (data_bytes, context_bytes) = data_and_context
                .split_at_checked(data_and_context.len().checked_sub(context_len)?)?;
            data = data_bytes;
            entry.context = Bytes::copy_from_slice(context_bytes);
        }
        // Copy the data, because a shared slice would keep the whole segment in memory.
        entry.data = Bytes::copy_from_slice(data);
        Some(entry)
    }
}
