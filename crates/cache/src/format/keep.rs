//! The record of a keep, and the blobs in which it lies.
use bytes::Bytes;

use crate::format::layout::FileLayout;
use crate::format::{FieldReader, FormatError};

const MAGIC: [u8; 8] = *b"SwKeeper";
const WHAT: &str = "the record of a keep";
/// Bytes at the start of a record, which hold the magic number and the record's length.
pub(crate) const START_BYTES: usize = 16;
/// Limit on the length of a record.
pub(crate) const MAX_RECORD_BYTES: u64 = 128 << 20;
/// Limit on the keeps of a large file.
const MAX_KEEPS: u64 = 262_144;

/// Protects objects from eviction: see [`RawDiskCache::keep`](crate::RawDiskCache::keep).
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Keep {
    /// The keep's name, of 1 to 2048 bytes without NUL.
    pub name: String,
    /// When the keep ends, in milliseconds since the Unix epoch, or [`Self::FOREVER`].
    pub until_ms: u64,
    /// The stems, which say which keys the keep covers.
    pub stems: Vec<KeepStem>,
    /// The caller's own bytes. The whole record has at most 128 MiB.
    pub note: Bytes,
}

/// Covers the key that equals `stem`, and every key that begins with `stem` and `#`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct KeepStem {
    /// The key or key prefix to cover. It must be a valid key.
    pub stem: String,
    /// The bytes that the bodies of the covered objects will have together.
    pub bytes: u64,
}

impl Keep {
    /// The value of `until_ms` for a keep that never ends.
    pub const FOREVER: u64 = u64::MAX;

    /// The stems that would cover a key, the shortest first.
    pub fn stems_of(key: &str) -> impl Iterator<Item = &str> {
        key.match_indices('#').map(|(at, _)| &key[..at]).chain([key])
    }

    /// Whether two keeps have the same name, end and note. Stems are not compared, because each disk claims its own
    /// share of their bytes.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (&self.name, self.until_ms, &self.note) == (&other.name, other.until_ms, &other.note)
    }

    pub(crate) fn encoded_len(&self) -> u64 {
        let stems: usize = self.stems.iter().map(|declared| 8 + 4 + declared.stem.len()).sum();
        (START_BYTES + 8 + 8 + 4 + self.name.len() + 4 + self.note.len() + stems) as u64
    }

    /// Encodes the keep as a record. Of two records with the same name, the one with the higher `sequence` counts.
    pub(crate) fn encode(&self, sequence: u64) -> Vec<u8> {
        fn put_counted(record: &mut Vec<u8>, bytes: &[u8]) {
            record.extend(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes());
            record.extend(bytes);
        }
        let mut record = MAGIC.to_vec();
        for field in [self.encoded_len(), sequence, self.until_ms] {
            record.extend(field.to_le_bytes());
        }
        put_counted(&mut record, self.name.as_bytes());
        put_counted(&mut record, &self.note);
        for KeepStem { stem, bytes } in &self.stems {
            record.extend(bytes.to_le_bytes());
            put_counted(&mut record, stem.as_bytes());
        }
        record
    }

    /// The keep and the sequence number of a whole record.
    pub(crate) fn decode(record: &[u8]) -> Result<(Self, u64), FormatError> {
        let mut r = FieldReader::new(record, WHAT);
        r.take(START_BYTES)?;
        let sequence = r.u64()?;
        let until_ms = r.u64()?;
        let name = text(&mut r)?;
        let note = Bytes::copy_from_slice(counted(&mut r)?);
        let mut stems = Vec::new();
        while !r.is_empty() {
            stems.push(KeepStem { bytes: r.u64()?, stem: text(&mut r)? });
        }
        Ok((Self { name, until_ms, stems, note }, sequence))
    }
}

/// The length of the record that begins with these bytes.
pub(crate) fn record_len(start: &[u8]) -> Result<usize, FormatError> {
    let mut r = FieldReader::new(start, WHAT);
    if r.array()? != MAGIC {
        return Err(FormatError::Magic { what: WHAT });
    }
    let value = r.u64()?;
    let len = usize::try_from(value).ok().filter(|_| value <= MAX_RECORD_BYTES);
    len.ok_or(FormatError::Field { what: "length of a keep", value, reason: "is too large" })
}

/// The number of slots for records. A start looks for each, so a small file has few. One is left free for a replacement.
pub(crate) fn slots(layout: &FileLayout) -> u32 {
    u32::try_from((layout.capacity() / (16 << 10)).min(MAX_KEEPS) + 1).unwrap_or(u32::MAX)
}

/// The number of the blob that has a piece of the record in a slot. Those of the sorted keys are below 2^56.
pub(crate) fn blob_number(slot: u32, piece: u64) -> u64 {
    1 << 62 | u64::from(slot) << 24 | piece
}

fn counted<'a>(r: &mut FieldReader<'a>) -> Result<&'a [u8], FormatError> {
    let len = r.u32()?;
    r.take(len as usize)
}

fn text(r: &mut FieldReader<'_>) -> Result<String, FormatError> {
    let bytes = counted(r)?;
    let value = bytes.len() as u64;
    let invalid = FormatError::Field { what: "text of a keep", value, reason: "not UTF-8" };
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| invalid)
}
