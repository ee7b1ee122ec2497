//! The on-disk format of a *keep*, a named record that protects objects from eviction, and the IDs under which it is stored.
use bytes::Bytes;

use crate::format::layout::FileLayout;
use crate::format::{FieldReader, FormatError};

const MAGIC: [u8; 8] = *b"SwKeeper";
const ERROR_SUBJECT: &str = "the record of a keep";
/// The length in bytes of an encoded `Keep`'s fixed prefix: the magic number and the total length.
pub(crate) const PREFIX_BYTES: usize = 16;
/// Maximum length of an encoded [`Keep`], in bytes.
pub(crate) const MAX_RECORD_BYTES: u64 = 128 << 20;
/// Maximum number of `Keep` records (exemptions from eviction) in a cache file. Small files allow fewer (see [`slot_count`]).
const MAX_KEEPS: u64 = 262_144;

/// Protects objects from eviction: see [`RawDiskCache::keep`](crate::RawDiskCache::keep).
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Keep {
    /// The keep's name, of 1 to 2048 bytes without NUL. The records of `NAME/a` and `NAME/b` are stored far from each other.
    pub name: String,
    /// When the protection from eviction ends, in milliseconds since the Unix epoch, or [`Self::FOREVER`].
    pub until_ms: u64,
    /// The keys and key prefixes that this keep protects.
    pub stems: Vec<KeepStem>,
    /// Opaque caller data, stored with the keep. The encoded keep, including this data, is limited to 128 MiB.
    pub note: Bytes,
}

/// A group of keys that a [`Keep`] protects. The stem `"a"` covers the key `"a"` and every key that begins with `"a#"`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct KeepStem {
    /// The key or key prefix to cover. It must be a valid key.
    pub stem: String,
    /// The expected total body size of the covered objects, in bytes.
    pub bytes: u64,
}

impl Keep {
    /// The value of `until_ms` for a keep that never ends.
    pub const FOREVER: u64 = u64::MAX;

    /// Yields every [`KeepStem::stem`] that would cover `key`, shortest first. For `"a#b#c"`, these are `"a"`, `"a#b"` and `"a#b#c"`.
    pub fn stems_of(key: &str) -> impl Iterator<Item = &str> {
        key.match_indices('#').map(|(index, _)| &key[..index]).chain([key])
    }

    /// Whether two keeps have the same `name`, `until_ms` and `note`. Ignores `stems`, because their byte counts differ between the disks
    /// of one cache.
    pub(crate) fn eq_ignoring_stems(&self, other: &Self) -> bool {
        (&self.name, self.until_ms, &self.note) == (&other.name, other.until_ms, &other.note)
    }

    pub(crate) fn encoded_len(&self) -> u64 {
        let stems_len: usize = self.stems.iter().map(|entry| 8 + 4 + entry.stem.len()).sum();
        (PREFIX_BYTES + 8 + 8 + 4 + self.name.len() + 4 + self.note.len() + stems_len) as u64
    }

    /// Encodes the keep for storage. If two stored records have the same name, the record with the higher `sequence` wins.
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

    /// Decodes a complete record into the keep and its sequence number.
    pub(crate) fn decode(record: &[u8]) -> Result<(Self, u64), FormatError> {
        let mut r = FieldReader::new(record, ERROR_SUBJECT);
        r.take(PREFIX_BYTES)?;
        let sequence = r.u64()?;
        let until_ms = r.u64()?;
        let name = read_string(&mut r)?;
        let note = Bytes::copy_from_slice(read_length_prefixed(&mut r)?);
        let mut stems = Vec::new();
        while !r.is_empty() {
            stems.push(KeepStem { bytes: r.u64()?, stem: read_string(&mut r)? });
        }
        Ok((Self { name, until_ms, stems, note }, sequence))
    }
}

/// Reads the total length of an encoded [`Keep`] from its first [`PREFIX_BYTES`] bytes.
pub(crate) fn record_len(prefix: &[u8]) -> Result<usize, FormatError> {
    let mut r = FieldReader::new(prefix, ERROR_SUBJECT);
    if r.array()? != MAGIC {
        return Err(FormatError::Magic { what: ERROR_SUBJECT });
    }
    let value = r.u64()?;
    let len = usize::try_from(value).ok().filter(|_| value <= MAX_RECORD_BYTES);
    len.ok_or(FormatError::Field { what: "length of a keep", value, reason: "is too large" })
}

/// Returns the number of storage slots for `Keep` records in a file. Startup looks up every slot, so the number scales with the file's
/// capacity. One extra slot holds the new version while a record is being replaced.
pub(crate) fn slot_count(layout: &FileLayout) -> u32 {
    u32::try_from((layout.capacity() / (16 << 10)).min(MAX_KEEPS) + 1).unwrap_or(u32::MAX)
}

/// Returns how many bytes lie at least between the records `NAME/a` and `NAME/b`, which are copies of each other.
pub(crate) fn twin_distance(layout: &FileLayout) -> u64 {
    (layout.capacity() / 3).min(4 << 20)
}

/// Returns the storage ID for piece number `piece` of the `Keep` record in `slot`. Bit 62 is set to avoid collisions with the sorted key
/// index, which shares this ID space and stays below 2^56.
pub(crate) fn blob_number(slot: u32, piece: u64) -> u64 {
    1 << 62 | u64::from(slot) << 24 | piece
}

fn read_length_prefixed<'a>(r: &mut FieldReader<'a>) -> Result<&'a [u8], FormatError> {
    let len = r.u32()?;
    r.take(len as usize)
}

fn read_string(r: &mut FieldReader<'_>) -> Result<String, FormatError> {
    let bytes = read_length_prefixed(r)?;
    let value = bytes.len() as u64;
    let invalid = FormatError::Field { what: "text of a keep", value, reason: "not UTF-8" };
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| invalid)
}
