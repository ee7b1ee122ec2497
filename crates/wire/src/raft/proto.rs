//! The protobuf wire format: varints with seven bits in each byte, tagged fields, and nested messages with a length prefix.
//! This module neither allocates nor recurses over bytes from the network.
use super::field::ByteField;
use super::sink::Sink;

/// Maximum length in bytes of a varint.
const MAX_VARINT_BYTES: usize = 10;
/// Maximum encoded length of a field tag plus its varint value, in bytes.
const MAX_TAGGED_VARINT_BYTES: usize = 2 + MAX_VARINT_BYTES;
/// Size of the buffer in which [`ProtoWriter`] batches field tags and varints before writing them out.
const WRITE_BUFFER_BYTES: usize = 128;
/// A mask that selects the varint continuation bit in each byte of a `u64`.
const CONTINUATION_BITS: u64 = 0x8080_8080_8080_8080;

/// An error in decoding protobuf bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProtoError {
    Truncated,
    Varint,
    Tag,
    WireType,
    Group,
    Enum,
    Flag,
    DuplicateField,
    TooManyEntries,
    EmptyEntry,
    Entries,
    TooManyMembers,
    TooManyChanges,
}

impl ProtoError {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Truncated => "it ends within a field",
            Self::Varint => "a number is longer than 64 bits",
            Self::Tag => "a field has no number",
            Self::WireType => "a known field has another type",
            Self::Group => "it holds a group, which nothing here writes",
            Self::Enum => "an enumeration has a value that is not known here; update this side",
            Self::Flag => "a flag is neither 0 nor 1",
            Self::DuplicateField => "a field that may be there once is there twice",
            Self::TooManyEntries => "more entries than a message may hold",
            Self::EmptyEntry => "an entry says nothing",
            Self::Entries => "a message of this type holds more than one entry",
            Self::TooManyMembers => "more members than a configuration may hold",
            Self::TooManyChanges => "more changes than one step may hold",
        }
    }
}

/// Encoded length of `number` as a varint.
#[inline]
pub(super) fn varint_len(number: u64) -> usize {
    // Compute `ceil(bits / 7)` for the number of significant bits (at least 1). Multiplying by 9/64 avoids the division by 7.
    let bits = 64 - (number | 1).leading_zeros() as usize;
    (bits * 9 + 64) / 64
}

/// Returns the encoded length of an integer field with a one-byte tag. Returns 0 if `number` is 0, because protobuf omits default values.
#[inline]
pub(super) fn uint_len(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + varint_len(number) }
}

/// Encoded length of a nested value of `len` bytes, with its tag and length.
#[inline]
pub(super) fn nested_len(len: usize) -> usize {
    1 + varint_len(len as u64) + len
}

/// Returns the encoded length of a bytes field with its tag and length prefix. Returns 0 for an empty field, which protobuf omits.
#[inline]
pub(super) fn bytes_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { nested_len(bytes.len()) }
}

/// A protobuf writer that batches field tags and varints, to minimize the number of writes to its [`Sink`].
pub(super) struct ProtoWriter<'a, S: Sink + ?Sized> {
    sink: &'a mut S,
    head: [u8; WRITE_BUFFER_BYTES],
    len: usize,
}

impl<'a, S: Sink + ?Sized> ProtoWriter<'a, S> {
    pub(super) fn new(sink: &'a mut S) -> Self {
        Self { sink, head: [0; WRITE_BUFFER_BYTES], len: 0 }
    }

    /// Returns buffer space for one field tag and one varint, flushing the buffer first if necessary.
    #[inline]
    fn reserve_field(&mut self) -> &mut [u8; MAX_TAGGED_VARINT_BYTES] {
        if self.len > WRITE_BUFFER_BYTES - MAX_TAGGED_VARINT_BYTES {
            self.flush();
        }
        let from = self.len.min(WRITE_BUFFER_BYTES - MAX_TAGGED_VARINT_BYTES);
        match self.head[from..].first_chunk_mut() {
            Some(room) => room,
            None => unreachable!("`from` leaves room"),
        }
    }

    /// Writes a one-byte tag followed by `number` as a varint, even if `number` is 0.
    #[inline]
    pub(super) fn tagged_varint(&mut self, tag: u8, number: u64) {
        let room = self.reserve_field();
        room[0] = tag;
        self.len += 1 + put_varint(room, 1, number);
    }

    /// Writes a one-byte tag followed by `number` as a varint. Writes nothing if `number` is 0.
    #[inline]
    pub(super) fn uint(&mut self, tag: u8, number: u64) {
        if number != 0 {
            self.tagged_varint(tag, number);
        }
    }

    /// Writes a two-byte tag followed by `number` as a varint. Writes nothing if `number` is 0.
    #[inline]
    pub(super) fn uint_wide(&mut self, tag: [u8; 2], number: u64) {
        if number != 0 {
            let room = self.reserve_field();
            [room[0], room[1]] = tag;
            self.len += 2 + put_varint(room, 2, number);
        }
    }

    /// Writes a byte string, unless it is empty. The sink may keep it by reference.
    #[inline]
    pub(super) fn bytes(&mut self, tag: u8, bytes: &impl ByteField) {
        if !bytes.is_empty() {
            self.tagged_varint(tag, bytes.len() as u64);
            self.flush();
            bytes.put(self.sink);
        }
    }

    #[inline]
    pub(super) fn flush(&mut self) {
        if let Some(head) = self.head.get(..self.len)
            && !head.is_empty()
        {
            self.sink.head(head);
        }
        self.len = 0;
    }
}

/// Writes `number` as a varint into `room` at offset `at`, which is the tag's length (1 or 2). Returns the varint's length. Varints of up
/// to eight bytes are assembled in a register.
#[inline]
fn put_varint(room: &mut [u8; MAX_TAGGED_VARINT_BYTES], at: usize, mut number: u64) -> usize {
    if number < 0x80 {
        room[at] = number.to_le_bytes()[0];
        return 1;
    }
    if number < 0x4000 {
        let number = (number & 0x7f) | ((number & 0x3f80) << 1) | 0x80;
        let [low, high, ..] = number.to_le_bytes();
        [room[at], room[at + 1]] = [low, high];
        return 2;
    }
    let Some(word) = room[at..].first_chunk_mut::<8>().filter(|_| number >> 56 == 0) else {
        let mut len = 0;
        for byte in &mut room[at..] {
            len += 1;
            *byte = number.to_le_bytes()[0];
            if number < 0x80 {
                break;
            }
            *byte |= 0x80;
            number >>= 7;
        }
        return len;
    };
    let len = varint_len(number);
    // Give each group of 7 bits its own byte: split the 56 bits into groups of 28, then 14, then 7. Then set the continuation bit in every
    // byte of the varint but the last.
    number = (number & 0x0fff_ffff) | ((number & 0x00ff_ffff_f000_0000) << 4);
    number = (number & 0x0000_3fff_0000_3fff) | ((number & 0x0fff_c000_0fff_c000) << 2);
    number = (number & 0x007f_007f_007f_007f) | ((number & 0x3f80_3f80_3f80_3f80) << 1);
    number |= CONTINUATION_BITS & ((1 << (8 * (len - 1))) - 1);
    *word = number.to_le_bytes();
    len
}

/// Reads the fields of one protobuf message, which may be nested. `after` counts the input bytes that follow this message, and is used to
/// compute offsets in the whole input.
#[derive(Clone, Copy)]
pub(super) struct ProtoReader<'a> {
    rest: &'a [u8],
    after: usize,
}

impl<'a> ProtoReader<'a> {
    pub(super) fn new(whole: &'a [u8]) -> Self {
        Self { rest: whole, after: 0 }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Number of bytes from here to the end of the whole input.
    #[inline]
    pub(super) fn bytes_to_input_end(&self) -> usize {
        self.rest.len() + self.after
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    pub(super) fn varint(&mut self) -> Result<u64, ProtoError> {
        match self.rest {
            [byte, rest @ ..] if *byte < 0x80 => {
                self.rest = rest;
                return Ok(u64::from(*byte));
            }
            [low, high, rest @ ..] if *high < 0x80 => {
                self.rest = rest;
                return Ok(u64::from(low & 0x7f) | u64::from(*high) << 7);
            }
            _ => {}
        }
        if let Some(word) = self.rest.first_chunk::<8>() {
            let word = u64::from_le_bytes(*word);
            let ends = !word & CONTINUATION_BITS;
            if ends != 0 {
                let len = ends.trailing_zeros() as usize / 8 + 1;
                // Clear the continuation bits and the bytes after the varint. Then join the groups of 7 bits into groups of 14, then 28,
                // then 56.
                let word = word & (u64::MAX >> (64 - 8 * len)) & !CONTINUATION_BITS;
                let word = (word & 0x007f_007f_007f_007f) | ((word & 0x7f00_7f00_7f00_7f00) >> 1);
                let word = (word & 0x0000_3fff_0000_3fff) | ((word & 0x3fff_0000_3fff_0000) >> 2);
                let word = (word & 0x0fff_ffff) | ((word & 0x0fff_ffff_0000_0000) >> 4);
                self.rest = &self.rest[len..];
                return Ok(word);
            }
        }
        self.long_varint()
    }

    /// Reads a varint byte by byte. This is the slow path, for varints that are near the end of the input or longer than 56 bits.
    #[inline(never)]
    fn long_varint(&mut self) -> Result<u64, ProtoError> {
        let mut number = 0;
        for (index, byte) in self.rest.iter().take(MAX_VARINT_BYTES).enumerate() {
            number |= u64::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 {
                // Nine bytes hold 63 bits, so a tenth byte above 1 would overflow a `u64`.
                if index == MAX_VARINT_BYTES - 1 && *byte > 1 {
                    return Err(ProtoError::Varint);
                }
                self.rest = &self.rest[index + 1..];
                return Ok(number);
            }
        }
        Err(if self.rest.len() < MAX_VARINT_BYTES {
            ProtoError::Truncated
        } else {
            ProtoError::Varint
        })
    }

    #[inline]
    pub(super) fn tag(&mut self) -> Result<u32, ProtoError> {
        if let [byte, rest @ ..] = self.rest
            && *byte < 0x80
        {
            self.rest = rest;
            return Ok(u32::from(*byte));
        }
        u32::try_from(self.long_varint()?).map_err(|_| ProtoError::Tag)
    }

    #[inline]
    pub(super) fn flag(&mut self) -> Result<bool, ProtoError> {
        match self.varint()? {
            0 => Ok(false),
            1 => Ok(true),
            // Reject booleans other than 0 and 1. No encoder writes them, and decoders disagree about them: some read a value of more than
            // 32 bits as false.
            _ => Err(ProtoError::Flag),
        }
    }

    /// Reads the contents of a field with a length prefix.
    #[inline]
    pub(super) fn nested(&mut self) -> Result<ProtoReader<'a>, ProtoError> {
        let len = usize::try_from(self.varint()?).map_err(|_| ProtoError::Truncated)?;
        let (inside, rest) = self.rest.split_at_checked(len).ok_or(ProtoError::Truncated)?;
        self.rest = rest;
        Ok(ProtoReader { rest: inside, after: self.after + rest.len() })
    }

    /// Skips an unknown protobuf field. `known` is the highest field number in the message's schema. Fails if the field number in `tag` is
    /// at most `known`, because that means a known field has the wrong wire type.
    #[cold]
    pub(super) fn skip(&mut self, tag: u32, known: u32) -> Result<(), ProtoError> {
        match tag >> 3 {
            0 => return Err(ProtoError::Tag),
            number if number <= known => return Err(ProtoError::WireType),
            _ => {}
        }
        let fixed = match tag & 7 {
            0 => return self.varint().map(drop),
            2 => return self.nested().map(drop),
            1 => 8,
            5 => 4,
            3 | 4 => return Err(ProtoError::Group),
            _ => return Err(ProtoError::Tag),
        };
        self.rest = self.rest.get(fixed..).ok_or(ProtoError::Truncated)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn varints_round_trip_and_have_the_computed_length(number: u64, shift in 0..64_u32, behind in 0..9_usize) {
            let number = number >> shift;
            let mut bytes = Vec::new();
            let mut whole = super::super::sink::ContiguousSink(&mut bytes);
            let mut out = ProtoWriter::new(&mut whole);
            out.tagged_varint(8, number);
            out.uint_wide([0x80, 1], number);
            out.flush();
            let len = bytes.len();
            bytes.resize(len + behind, 0xff);
            prop_assert_eq!(varint_len(number), len.min(bytes.iter().skip(1).take_while(|byte| **byte >= 0x80).count() + 1));
            let mut reader = ProtoReader::new(&bytes);
            prop_assert_eq!(reader.tag(), Ok(8));
            prop_assert_eq!(reader.varint(), Ok(number));
            if number != 0 {
                prop_assert_eq!(reader.tag(), Ok(128));
                prop_assert_eq!(reader.varint(), Ok(number));
            }
            prop_assert_eq!(reader.len(), behind);
        }
    }

    #[test]
    fn numbers_longer_than_64_bits_are_refused() {
        let refused = |bytes: &[u8]| ProtoReader::new(bytes).varint();
        assert_eq!(refused(&[0xff; 11]), Err(ProtoError::Varint));
        assert_eq!(
            refused(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2]),
            Err(ProtoError::Varint)
        );
        assert_eq!(refused(&[0xff; 9]), Err(ProtoError::Truncated));
        assert_eq!(refused(&[]), Err(ProtoError::Truncated));
        assert_eq!(
            refused(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]),
            Ok(u64::MAX)
        );
    }

    #[test]
    fn a_boolean_must_be_zero_or_one() {
        let flag = |bytes: &[u8]| ProtoReader::new(bytes).flag();
        assert_eq!(
            [flag(&[0]), flag(&[1]), flag(&[2])],
            [Ok(false), Ok(true), Err(ProtoError::Flag)]
        );
        // More than 32 bits, which some decoders take for set and others for unset.
        let high = [0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x01];
        assert_eq!(flag(&high), Err(ProtoError::Flag));
    }

    #[test]
    fn a_length_beyond_the_end_is_refused() {
        assert_eq!(ProtoReader::new(&[5, 1, 2, 3, 4]).nested().err(), Some(ProtoError::Truncated));
        let endless = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
        assert_eq!(ProtoReader::new(&endless).nested().err(), Some(ProtoError::Truncated));
    }
}
