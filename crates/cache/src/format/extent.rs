//! The format of an extent, a contiguous record in the cache file that holds a header, a body and the body's checksums.
//!
//! ```text
//! small (body < 64 KiB), 64-byte aligned:   header | body | checksums | stamp    | padding to 64
//! large, block aligned:                     header, padded to a block | body | checksums | stamp | padding to a block
//! ```
//! Each 64 KiB of the body has a CRC-32C. The header holds the segment's sequence number and a hash of the object's key, keyed with the
//! cache's secret. A client therefore cannot forge a header by storing bytes that look like one.
//!
//! A power failure may leave a new header in front of the old body and checksums that it was meant to overwrite. The [`ChecksumStamp`]
//! detects this mismatch.
//!
//! The body of a large object may lie in parts, which are large extents of their own ([`DividedBody`]). The object's own extent
//! then has no body.
use bytes::Bytes;

use crate::format::location::MAX_FILE_BYTES;
use crate::format::part::DividedBody;
use crate::format::units::{CHUNK_BYTES, large_extent_len, trailer_len};
use crate::format::{FieldReader, FieldWriter, FormatError, crc32c};
use crate::meta::ObjectMeta;

/// Maximum length of a content type, in bytes.
pub(crate) const MAX_CONTENT_TYPE_BYTES: usize = 256;
/// Limit on the number of tags.
pub(crate) const MAX_TAGS: usize = 64;
/// Maximum length of a tag, in bytes.
pub(crate) const MAX_TAG_BYTES: usize = 1024;
/// Maximum length of an object's attributes, in bytes.
pub(crate) const MAX_ATTRIBUTES_BYTES: usize = 16 * 1024;
/// Maximum combined length of tags and attributes, in bytes. A longer header could exceed [`MAX_HEADER_BYTES`], which earlier releases
/// treat as corruption.
pub(crate) const MAX_TAGS_AND_ATTRIBUTES_BYTES: usize = MAX_ATTRIBUTES_BYTES + 1024;

const MAGIC: [u8; 4] = *b"SwEx";
const ERROR_SUBJECT: &str = "an extent header";
const FLAG_DIGEST: u16 = 1;
/// Header flag (since format 3): the header ends with caller-supplied attributes.
const FLAG_ATTRIBUTES: u16 = 2;
/// Header flag (since format 3): the body is stored in separate parts. The body ID and the part size follow the tags.
const FLAG_DIVIDED: u16 = 4;
/// Header flag (since format 3): the object stays stored after it expires.
const FLAG_OUTLIVES_EXPIRY: u16 = 8;
/// Header flag: a [`ChecksumStamp`] follows the body's checksums. Older releases ignore the stamp as padding.
const FLAG_STAMPED: u16 = 16;
/// The encoded length of a [`ChecksumStamp`].
pub(crate) const STAMP_BYTES: usize = 4;
/// Bytes of the header's fixed fields, which precede the key.
const FIXED_BYTES: usize = 4 + 2 + 2 + 8 * 6 + 8 * 3 + 4 + 32 + 2 + 2 + 2;
const SEQ_OFFSET: usize = 8;
/// Maximum length of an extent header in bytes, rounded up to whole blocks.
pub(crate) const MAX_HEADER_BYTES: usize = 5 * 4096;
const LARGE_HEADER: u32 = 4096;
const LARGE_HEADER_BYTES: u64 = LARGE_HEADER as u64;
const UNIT_BYTES: u64 = 64;

/// A header to be written.
#[derive(Debug)]
pub(crate) struct ExtentHeader<'a> {
    meta: &'a ObjectMeta,
    hash: u64,
    generation: u64,
    extras: &'a HeaderExtras,
}

/// The header fields that are not part of the public [`ObjectMeta`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HeaderExtras {
    /// Opaque bytes supplied by the caller. The parts of a large body have their own headers, in which this field holds the key hash of the
    /// object that the part belongs to.
    pub(crate) attributes: Bytes,
    /// How the body is split into separately stored parts. `None`: the body directly follows the header.
    pub(crate) divided: Option<DividedBody>,
    /// Whether the object stays stored after it expires, until it is evicted.
    pub(crate) outlives_expiry: bool,
}

/// Ties a body's checksums to its header. After a power failure, the disk may hold a new header followed by an old body, and the stamp
/// detects that. The stamp does not cover the segment's sequence number, because that number changes when the object is moved.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChecksumStamp {
    /// The hash of the object's key.
    pub(crate) hash: u64,
    pub(crate) stored_ms: u64,
}

impl ChecksumStamp {
    /// Computes the stamp to store after a body's `checksums`: a CRC-32C over the key hash, the store time and the CRC of `checksums`.
    pub(crate) fn compute(self, checksums: &[u8]) -> [u8; STAMP_BYTES] {
        let mut fields = [0; 20];
        let mut w = FieldWriter::new(&mut fields);
        w.u64(self.hash);
        w.u64(self.stored_ms);
        w.u32(crc32c(checksums));
        crc32c(&fields).to_le_bytes()
    }
}

/// The layout of an extent (header, body, checksums). Offsets are relative to the extent's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExtentLayout {
    pub(crate) header_len: usize,
    pub(crate) body_offset: u32,
    pub(crate) trailer_offset: u64,
    pub(crate) extent_len: u64,
}

impl<'a> ExtentHeader<'a> {
    /// Creates the header of an object. `generation` is the purge counter when the write began, so that only later purges affect the
    /// object.
    pub(crate) fn new(
        meta: &'a ObjectMeta,
        hash: u64,
        generation: u64,
        extras: &'a HeaderExtras,
    ) -> Self {
        Self { meta, hash, generation, extras }
    }

    fn header_len(&self) -> usize {
        let tags_len: usize = self.meta.tags.iter().map(|tag| 2 + tag.len()).sum();
        let attributes_len = self.extras.attributes.len();
        FIXED_BYTES
            + self.meta.key.len()
            + self.meta.content_type.as_ref().map_or(0, String::len)
            + tags_len
            + self.extras.divided.map_or(0, |_| 12)
            + if attributes_len > 0 { 2 + attributes_len } else { 0 }
            + 4
    }

    pub(crate) fn stamp(&self) -> ChecksumStamp {
        ChecksumStamp { hash: self.hash, stored_ms: self.meta.stored_ms }
    }

    fn flags(&self) -> u16 {
        let flag = |is_set: bool, flag: u16| if is_set { flag } else { 0 };
        flag(self.meta.digest.is_some(), FLAG_DIGEST)
            | flag(!self.extras.attributes.is_empty(), FLAG_ATTRIBUTES)
            | flag(self.extras.divided.is_some(), FLAG_DIVIDED)
            | flag(self.extras.outlives_expiry, FLAG_OUTLIVES_EXPIRY)
            | FLAG_STAMPED
    }

    /// Computes the layout of a small extent, in which the body closely follows the header and the total length is padded to 64 bytes.
    pub(crate) fn small_layout(&self) -> ExtentLayout {
        let header_len = self.header_len();
        let body_offset = header_len.next_multiple_of(8);
        let inline_len = if self.extras.divided.is_some() { 0 } else { self.meta.len };
        let trailer_offset = body_offset as u64 + inline_len;
        let extent_len =
            (trailer_offset + trailer_len(inline_len, true)).next_multiple_of(UNIT_BYTES);
        ExtentLayout {
            header_len,
            body_offset: u32::try_from(body_offset).unwrap_or(u32::MAX),
            trailer_offset,
            extent_len,
        }
    }

    /// Computes the layout of a large extent, in which the header and the total length are padded to whole 4096-byte blocks.
    pub(crate) fn large_layout(&self) -> ExtentLayout {
        let trailer_offset = LARGE_HEADER_BYTES + self.meta.len;
        let extent_len = large_extent_len(self.meta.len);
        ExtentLayout {
            header_len: self.header_len(),
            body_offset: LARGE_HEADER,
            trailer_offset,
            extent_len,
        }
    }

    /// Writes the header to the front of `bytes`.
    pub(crate) fn encode_into(
        &self,
        bytes: &mut [u8],
        seq: u64,
        shape: &ExtentLayout,
    ) -> Result<(), FormatError> {
        let meta = self.meta;
        let found = bytes.len();
        let bytes = bytes.get_mut(..shape.header_len).ok_or(FormatError::Truncated {
            what: ERROR_SUBJECT,
            needed: shape.header_len,
            found,
        })?;
        let mut w = FieldWriter::new(bytes);
        w.put(&MAGIC);
        w.u16(u16::try_from(shape.header_len).unwrap_or(u16::MAX));
        w.u16(self.flags());
        for field in [seq, self.hash, self.generation] {
            w.u64(field);
        }
        for field in [meta.stored_ms, meta.expires_ms.unwrap_or(0), meta.last_modified_ms] {
            w.u64(field);
        }
        for field in [meta.len, shape.trailer_offset, shape.extent_len] {
            w.u64(field);
        }
        w.u32(shape.body_offset);
        w.put(&meta.digest.unwrap_or_default());
        let content_type = meta.content_type.as_deref().unwrap_or_default();
        w.u16(u16::try_from(meta.key.len()).unwrap_or(u16::MAX));
        w.u16(u16::try_from(content_type.len()).unwrap_or(u16::MAX));
        w.u16(u16::try_from(meta.tags.len()).unwrap_or(u16::MAX));
        w.put(meta.key.as_bytes());
        w.put(content_type.as_bytes());
        for tag in &meta.tags {
            w.u16(u16::try_from(tag.len()).unwrap_or(u16::MAX));
            w.put(tag.as_bytes());
        }
        if let Some(divided) = self.extras.divided {
            w.u64(divided.body_id);
            w.u32(divided.part_bytes);
        }
        if !self.extras.attributes.is_empty() {
            w.u16(u16::try_from(self.extras.attributes.len()).unwrap_or(u16::MAX));
            w.put(&self.extras.attributes);
        }
        let end = w.position();
        let checksum = crc32c(&bytes[..end]);
        bytes[end..].copy_from_slice(&checksum.to_le_bytes());
        Ok(())
    }

    /// Parses a header. Never panics, whatever the bytes are.
    pub(crate) fn parse(bytes: &[u8]) -> Result<ExtentView<'_>, FormatError> {
        let (header, header_len) = checked_header(bytes)?;
        let mut r = FieldReader::new(&header[8..header_len - 4], ERROR_SUBJECT);
        let flags = u16::from_le_bytes([header[6], header[7]]);
        let view = ExtentView {
            header_len,
            has_digest: flags & FLAG_DIGEST != 0,
            seq: r.u64()?,
            key_hash: r.u64()?,
            generation: r.u64()?,
            stored_ms: r.u64()?,
            expires_ms: r.u64()?,
            last_modified_ms: r.u64()?,
            body_len: r.u64()?,
            trailer_offset: r.u64()?,
            extent_len: r.u64()?,
            body_offset: r.u32()?,
            digest: r.array()?,
            text_lens: (r.u16()?, r.u16()?, r.u16()?),
            text_reader: r,
            key: "",
            content_type: "",
            attributes: &[],
            divided: None,
            outlives_expiry: flags & FLAG_OUTLIVES_EXPIRY != 0,
            is_stamped: flags & FLAG_STAMPED != 0,
        };
        view.parse_variable_fields(flags)
    }

    /// Reads the length field of the header at the start of `bytes`. Returns `None` if `bytes` is too short or lacks the magic number.
    pub(crate) fn peek_len(bytes: &[u8]) -> Option<usize> {
        let fixed = bytes.get(..6).filter(|fixed| fixed[..4] == MAGIC)?;
        Some(usize::from(u16::from_le_bytes([fixed[4], fixed[5]])))
    }
}

fn checked_header(bytes: &[u8]) -> Result<(&[u8], usize), FormatError> {
    let found = bytes.len();
    let fixed =
        bytes.get(..8).ok_or(FormatError::Truncated { what: ERROR_SUBJECT, needed: 8, found })?;
    if fixed[..4] != MAGIC {
        return Err(FormatError::Magic { what: ERROR_SUBJECT });
    }
    let header_len = usize::from(u16::from_le_bytes([fixed[4], fixed[5]]));
    if header_len < FIXED_BYTES + 4 {
        return Err(FormatError::Field {
            what: "header length",
            value: header_len as u64,
            reason: "too short",
        });
    }
    let header = bytes.get(..header_len).ok_or(FormatError::Truncated {
        what: ERROR_SUBJECT,
        needed: header_len,
        found,
    })?;
    let (body, checksum) = header.split_at(header_len - 4);
    if crc32c(body).to_le_bytes() != checksum {
        return Err(FormatError::Checksum { what: ERROR_SUBJECT });
    }
    Ok((header, header_len))
}

/// A borrowed view of an extent header whose checksum has been verified.
#[derive(Debug, Clone)]
pub(crate) struct ExtentView<'a> {
    header_len: usize,
    has_digest: bool,
    seq: u64,
    key_hash: u64,
    generation: u64,
    stored_ms: u64,
    expires_ms: u64,
    last_modified_ms: u64,
    body_len: u64,
    trailer_offset: u64,
    extent_len: u64,
    body_offset: u32,
    digest: [u8; 32],
    text_lens: (u16, u16, u16),
    text_reader: FieldReader<'a>,
    key: &'a str,
    content_type: &'a str,
    attributes: &'a [u8],
    divided: Option<DividedBody>,
    outlives_expiry: bool,
    pub(crate) is_stamped: bool,
}

impl<'a> ExtentView<'a> {
    fn parse_variable_fields(mut self, flags: u16) -> Result<Self, FormatError> {
        let parse_text = |bytes: &'a [u8], what| {
            std::str::from_utf8(bytes).map_err(|_| FormatError::Field {
                what,
                value: bytes.len() as u64,
                reason: "not UTF-8",
            })
        };
        self.key = parse_text(self.text_reader.take(usize::from(self.text_lens.0))?, "key")?;
        self.content_type =
            parse_text(self.text_reader.take(usize::from(self.text_lens.1))?, "content type")?;
        let mut reader = self.text_reader.clone();
        for _ in 0..self.text_lens.2 {
            let len = usize::from(reader.u16()?);
            parse_text(reader.take(len)?, "tag")?;
        }
        if flags & FLAG_DIVIDED != 0 {
            let divided = DividedBody { body_id: reader.u64()?, part_bytes: reader.u32()? };
            let value = u64::from(divided.part_bytes);
            if value == 0 || !value.is_multiple_of(CHUNK_BYTES as u64) {
                let reason = "is not made of whole chunks";
                return Err(FormatError::Field { what: "part size", value, reason });
            }
            if self.body_len > MAX_FILE_BYTES {
                let value = self.body_len;
                let reason = "is more than a cache file holds";
                return Err(FormatError::Field { what: "body length", value, reason });
            }
            self.divided = Some(divided);
        }
        if flags & FLAG_ATTRIBUTES != 0 {
            let len = usize::from(reader.u16()?);
            self.attributes = reader.take(len)?;
        }
        if !reader.is_empty() {
            return Err(FormatError::Field {
                what: "header length",
                value: self.header_len as u64,
                reason: "is more than its parts",
            });
        }
        if (self.body_offset as usize) < self.header_len {
            return Err(FormatError::Field {
                what: "body offset",
                value: u64::from(self.body_offset),
                reason: "lies inside the header",
            });
        }
        let inline_len = self.inline_len();
        let ends = [
            u64::from(self.body_offset).checked_add(inline_len),
            self.trailer_offset.checked_add(trailer_len(inline_len, self.is_stamped)),
        ];
        let fits_in_extent = ends[0] == Some(self.trailer_offset)
            && ends[1].is_some_and(|end| end <= self.extent_len);
        if !fits_in_extent || !self.extent_len.is_multiple_of(UNIT_BYTES) {
            return Err(FormatError::Field {
                what: "extent length",
                value: self.extent_len,
                reason: "does not hold its parts",
            });
        }
        Ok(self)
    }

    pub(crate) fn seq(&self) -> u64 {
        self.seq
    }
    pub(crate) fn key_hash(&self) -> u64 {
        self.key_hash
    }
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }
    pub(crate) fn key(&self) -> &'a str {
        self.key
    }
    pub(crate) fn content_type(&self) -> Option<&'a str> {
        (!self.content_type.is_empty()).then_some(self.content_type)
    }
    pub(crate) fn tags(&self) -> impl Iterator<Item = &'a str> {
        let mut reader = self.text_reader.clone();
        (0..self.text_lens.2).map_while(move |_| {
            let len = usize::from(reader.u16().ok()?);
            std::str::from_utf8(reader.take(len).ok()?).ok()
        })
    }
    pub(crate) fn stored_ms(&self) -> u64 {
        self.stored_ms
    }
    pub(crate) fn expires_ms(&self) -> Option<u64> {
        (self.expires_ms != 0).then_some(self.expires_ms)
    }
    pub(crate) fn last_modified_ms(&self) -> u64 {
        self.last_modified_ms
    }
    pub(crate) fn body_len(&self) -> u64 {
        self.body_len
    }
    /// The number of body bytes stored directly after this header. Zero if the body is stored in separate parts.
    pub(crate) fn inline_len(&self) -> u64 {
        if self.divided.is_some() { 0 } else { self.body_len }
    }
    pub(crate) fn part_layout(&self) -> Option<DividedBody> {
        self.divided
    }
    pub(crate) fn attributes(&self) -> &'a [u8] {
        self.attributes
    }
    /// Copies the header fields that are not part of [`ObjectMeta`].
    pub(crate) fn extras(&self) -> HeaderExtras {
        let attributes = Bytes::copy_from_slice(self.attributes);
        HeaderExtras { attributes, divided: self.divided, outlives_expiry: self.outlives_expiry }
    }
    pub(crate) fn body_offset(&self) -> u32 {
        self.body_offset
    }
    pub(crate) fn trailer_offset(&self) -> u64 {
        self.trailer_offset
    }
    pub(crate) fn extent_len(&self) -> u64 {
        self.extent_len
    }
    pub(crate) fn digest(&self) -> Option<[u8; 32]> {
        self.has_digest.then_some(self.digest)
    }
}

/// Sets the segment sequence number in an encoded header, and updates the header's checksum. Used when an object moves to another segment.
pub(crate) fn rewrite_seq(bytes: &mut [u8], seq: u64) -> Result<(), FormatError> {
    let (_, header_len) = checked_header(bytes)?;
    let header = &mut bytes[..header_len];
    header[SEQ_OFFSET..SEQ_OFFSET + 8].copy_from_slice(&seq.to_le_bytes());
    let (body, checksum) = header.split_at_mut(header_len - 4);
    checksum.copy_from_slice(&crc32c(body).to_le_bytes());
    Ok(())
}

/// Writes a small `body`, its checksum and `stamp` into the extent's `buffer`, at the offset given by `shape`.
pub(crate) fn put_body(buffer: &mut [u8], shape: &ExtentLayout, body: &[u8], stamp: ChecksumStamp) {
    let start = shape.body_offset as usize;
    buffer[start..start + body.len()].copy_from_slice(body);
    if !body.is_empty() {
        let checksum = crc32c(body).to_le_bytes();
        buffer[start + body.len()..][..8]
            .copy_from_slice([checksum, stamp.compute(&checksum)].as_flattened());
    }
}

/// Encodes the trailer that follows a large body: its `checksums`, then the [`ChecksumStamp`].
pub(crate) fn encode_trailer(checksums: &[u32], stamp: ChecksumStamp) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 * checksums.len() + STAMP_BYTES);
    bytes.extend(checksums.iter().flat_map(|sum| sum.to_le_bytes()));
    if !bytes.is_empty() {
        bytes.extend(stamp.compute(&bytes));
    }
    bytes
}

#[cfg(test)]
mod tests;
