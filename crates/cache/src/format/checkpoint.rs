//! Checkpoints: the index and the map of segments. With them, recovery does not replay the journal from its beginning.
//!
//! ```text
//! header block | pages of segments | pages of purge rules | pages of index entries
//! ```
//! The header is written last, so an interrupted checkpoint is detected: its pages do not match the checkpoint number in the old header.
use crate::format::layout::{ENTRIES_PER_PAGE, SEGMENTS_PER_PAGE};
use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::format::{BLOCK_BYTES, FieldWriter, FormatError, seal, unseal};

const HEADER_MAGIC: [u8; 8] = *b"SwChkHed";
const PAGE_MAGIC: [u8; 8] = *b"SwChkPag";

/// The header of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CheckpointHeader {
    pub(crate) epoch: u64,
    /// The number of the checkpoint. Newer ones have higher numbers.
    pub(crate) number: u64,
    /// The journal block at which replay must start after this checkpoint is loaded.
    pub(crate) journal_start: u64,
    /// The next unused segment sequence number.
    pub(crate) next_seq: u64,
    pub(crate) segment_count: u32,
    pub(crate) entry_count: u64,
    /// The sequence number of the latest purge when the checkpoint was written.
    pub(crate) generation: u64,
    /// The number of blocks that hold purge rules.
    pub(crate) rule_pages: u32,
    /// How many object writes the sorted key index had counted when this checkpoint was written. Startup uses the number to check that the
    /// saved key index is complete. Zero in format version 2.
    pub(crate) key_write_count: u64,
    /// Whether the next startup must search for body parts that belong to no object. `false` only after a clean shutdown that left no such
    /// parts.
    pub(crate) may_have_orphans: bool,
}

impl CheckpointHeader {
    pub(crate) fn encode(&self) -> [u8; BLOCK_BYTES] {
        let mut block = [0; BLOCK_BYTES];
        let mut writer = FieldWriter::new(&mut block);
        writer.put(&HEADER_MAGIC);
        for field in [
            self.epoch,
            self.number,
            self.journal_start,
            self.next_seq,
            u64::from(self.segment_count),
            self.entry_count,
            self.generation,
            u64::from(self.rule_pages),
            self.key_write_count,
            u64::from(self.may_have_orphans),
        ] {
            writer.u64(field);
        }
        seal(&mut block);
        block
    }

    pub(crate) fn decode(block: &[u8; BLOCK_BYTES]) -> Result<Self, FormatError> {
        let mut reader = unseal(block, HEADER_MAGIC, "a checkpoint's header")?;
        let epoch = reader.u64()?;
        let number = reader.u64()?;
        let journal_start = reader.u64()?;
        let next_seq = reader.u64()?;
        let segment_count = reader.u64()?;
        let too_many_error =
            FormatError::Field { what: "segments", value: segment_count, reason: "too many" };
        Ok(Self {
            epoch,
            number,
            journal_start,
            next_seq,
            segment_count: u32::try_from(segment_count).map_err(|_| too_many_error)?,
            entry_count: reader.u64()?,
            generation: reader.u64()?,
            rule_pages: u32::try_from(reader.u64()?).unwrap_or(u32::MAX),
            key_write_count: reader.u64()?,
            may_have_orphans: reader.u64()? != 0,
        })
    }

    /// The number of checkpoint blocks that hold the segment list. These blocks follow the header.
    pub(crate) fn segment_pages(&self) -> u64 {
        u64::from(self.segment_count).div_ceil(SEGMENTS_PER_PAGE)
    }

    /// The number of blocks that hold index entries. They follow the blocks of segments and of purge rules.
    pub(crate) fn entry_pages(&self) -> u64 {
        self.entry_count.div_ceil(ENTRIES_PER_PAGE)
    }

    /// The number of all pages after the header.
    pub(crate) fn page_count(&self) -> u64 {
        self.segment_pages() + u64::from(self.rule_pages) + self.entry_pages()
    }
}

/// A segment in a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentEntry {
    pub(crate) first_region: u32,
    pub(crate) regions: u32,
    pub(crate) seq: u64,
    pub(crate) age: u64,
    pub(crate) cursor: u64,
    pub(crate) kind: u8,
    pub(crate) is_open: bool,
}

/// Encodes page `page` of checkpoint `number` from at most [`SEGMENTS_PER_PAGE`] segments.
pub(crate) fn encode_segments(
    number: u64,
    page: u64,
    segments: &[SegmentEntry],
) -> [u8; BLOCK_BYTES] {
    encode_page(number, page, segments, |w, segment| {
        w.u32(segment.first_region);
        w.u32(segment.regions);
        w.u64(segment.seq);
        w.u64(segment.age);
        w.u64(segment.cursor);
        w.u8(segment.kind);
        w.u8(u8::from(segment.is_open));
    })
}

/// Maximum total size in bytes of the encoded purge rules in one checkpoint page.
const RULES_PER_PAGE_BYTES: usize = BLOCK_BYTES - 8 - 8 - 8 - 4 - 4;

/// Splits `rules` into consecutive groups that each fit into one checkpoint page.
pub(crate) fn split_rules_into_pages(rules: &[PurgeRule]) -> Vec<&[PurgeRule]> {
    let mut pages = Vec::new();
    let mut rest = rules;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting_rules = rest.iter().take_while(|rule| {
            bytes += rule.encoded_len();
            bytes <= RULES_PER_PAGE_BYTES
        });
        let (page, tail) = rest.split_at(fitting_rules.count().max(1));
        pages.push(page);
        rest = tail;
    }
    pages
}

/// Encodes `rules` as page `page` of checkpoint `number`. The rules must fit into one page.
pub(crate) fn encode_rules(number: u64, page: u64, rules: &[PurgeRule]) -> [u8; BLOCK_BYTES] {
    encode_page(number, page, rules, |w, rule| rule.encode(w))
}

/// Decodes the purge rules in page `page` of checkpoint `number`.
pub(crate) fn decode_rules(
    block: &[u8; BLOCK_BYTES],
    number: u64,
    page: u64,
) -> Result<Vec<PurgeRule>, FormatError> {
    decode_page(block, number, page, PurgeRule::decode)
}

/// Encodes page `page` of checkpoint `number` from at most [`ENTRIES_PER_PAGE`] entries.
pub(crate) fn encode_entries(
    number: u64,
    page: u64,
    entries: &[(u64, Location)],
) -> [u8; BLOCK_BYTES] {
    encode_page(number, page, entries, |w, (hash, location)| {
        w.u64(*hash);
        w.u64(location.get());
    })
}

fn encode_page<T>(
    number: u64,
    page: u64,
    items: &[T],
    encode_item: impl Fn(&mut FieldWriter<'_>, &T),
) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    let mut writer = FieldWriter::new(&mut block[..BLOCK_BYTES - 4]);
    writer.put(&PAGE_MAGIC);
    writer.u64(number);
    writer.u64(page);
    writer.u32(u32::try_from(items.len()).unwrap_or(u32::MAX));
    for item in items {
        encode_item(&mut writer, item);
    }
    seal(&mut block);
    block
}

/// Decodes the segments in page `page` of checkpoint `number`.
pub(crate) fn decode_segments(
    block: &[u8; BLOCK_BYTES],
    number: u64,
    page: u64,
) -> Result<Vec<SegmentEntry>, FormatError> {
    decode_page(block, number, page, |r| {
        Ok(SegmentEntry {
            first_region: r.u32()?,
            regions: r.u32()?,
            seq: r.u64()?,
            age: r.u64()?,
            cursor: r.u64()?,
            kind: r.u8()?,
            is_open: r.u8()? != 0,
        })
    })
}

/// Decodes the index entries in page `page` of checkpoint `number`.
pub(crate) fn decode_entries(
    block: &[u8; BLOCK_BYTES],
    number: u64,
    page: u64,
) -> Result<Vec<(u64, Location)>, FormatError> {
    decode_page(block, number, page, |r| {
        let hash = r.u64()?;
        let zero_location_error =
            FormatError::Field { what: "location", value: 0, reason: "is none" };
        Location::from_raw(r.u64()?).map(|location| (hash, location)).ok_or(zero_location_error)
    })
}

/// Whether `block` is page `page` of checkpoint `number`, and matches its checksum.
pub(crate) fn is_page_of(block: &[u8; BLOCK_BYTES], number: u64, page: u64) -> bool {
    decode_page(block, number, page, |reader| reader.u8().map(drop)).is_ok()
}

fn decode_page<T>(
    block: &[u8; BLOCK_BYTES],
    number: u64,
    page: u64,
    decode_item: impl Fn(&mut crate::format::FieldReader<'_>) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    let mut reader = unseal(block, PAGE_MAGIC, "a checkpoint's page")?;
    for (what, expected) in [("checkpoint number", number), ("page number", page)] {
        let actual = reader.u64()?;
        if actual != expected {
            return Err(FormatError::Field {
                what,
                value: actual,
                reason: "is that of another checkpoint",
            });
        }
    }
    (0..reader.u32()?).map(|_| decode_item(&mut reader)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checks;
    use crate::format::rule::RuleScope;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pages_come_back_and_belong_to_one_checkpoint(units in proptest::collection::vec(1..1u64 << 38, 0..240), number: u64, page: u64) {
            let entries: Vec<_> = units.iter().map(|unit| (unit ^ 0xabcd, Location::new(*unit, 5, 9))).collect();
            let block = encode_entries(number, page, &entries);
            prop_assert_eq!(decode_entries(&block, number, page).expect("sound"), entries);
            prop_assert!(decode_entries(&block, number.wrapping_add(1), page).is_err());
            prop_assert!(decode_entries(&block, number, page.wrapping_add(1)).is_err());
        }

        #[test]
        fn segments_and_heads_come_back(first: u32, regions: u32, seq: u64, age: u64, cursor: u64, kind: u8, open: bool) {
            let segment = SegmentEntry { first_region: first, regions, seq, age, cursor, kind, is_open: open };
            let all = vec![segment; usize::try_from(SEGMENTS_PER_PAGE).expect("small")];
            prop_assert_eq!(decode_segments(&encode_segments(1, 2, &all), 1, 2).expect("sound"), all);
            let head = CheckpointHeader { epoch: seq, number: age, journal_start: cursor, next_seq: seq ^ age, segment_count: first, entry_count: age, generation: seq, rule_pages: regions, key_write_count: cursor, may_have_orphans: open };
            prop_assert_eq!(CheckpointHeader::decode(&head.encode()), Ok(head));
        }

        #[test]
        fn rules_fit_into_the_pages_that_are_kept_for_them(lens in proptest::collection::vec(1..=2048usize, 0..40), blocks in 2..16usize) {
            let mut rules = Vec::new();
            let mut bytes = 0;
            for (generation, len) in lens.into_iter().enumerate() {
                let text: String = ('a'..='z').cycle().skip(generation).take(len).collect();
                let rule = PurgeRule { generation: generation as u64, scope: RuleScope::Prefix(text.into()) };
                bytes += rule.encoded_len();
                if bytes > blocks * 2000 {
                    break;
                }
                rules.push(rule);
            }
            let runs = split_rules_into_pages(&rules);
            prop_assert!(runs.len() <= blocks);
            let mut back = Vec::new();
            for (page, run) in runs.iter().enumerate() {
                back.extend(decode_rules(&encode_rules(1, page as u64, run), 1, page as u64).expect("sound"));
            }
            prop_assert_eq!(back, rules);
        }

        #[test]
        fn invented_pages_never_panic(content in proptest::collection::vec(any::<u8>(), 0..400), count: u32) {
            let mut bytes = vec![0; 16];
            bytes.extend_from_slice(&count.to_le_bytes());
            bytes.extend_from_slice(&content);
            let page = checks::sealed(PAGE_MAGIC, &bytes);
            drop(decode_segments(&page, 0, 0));
            drop(decode_entries(&page, 0, 0));
            drop(decode_rules(&page, 0, 0));
            drop(CheckpointHeader::decode(&checks::sealed(HEADER_MAGIC, &content)));
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let segment = SegmentEntry {
            first_region: 1,
            regions: 2,
            seq: 3,
            age: 4,
            cursor: 5,
            kind: 1,
            is_open: true,
        };
        let segments = encode_segments(7, 0, &[segment; 5]);
        checks::every_flipped_bit_is_noticed(&segments, |b| decode_segments(b, 7, 0).is_ok());
        let entries = encode_entries(7, 1, &[(1, Location::new(9, 3, 2)); 240]);
        checks::every_flipped_bit_is_noticed(&entries, |b| decode_entries(b, 7, 1).is_ok());
        let head = CheckpointHeader {
            epoch: 1,
            number: 7,
            journal_start: 2,
            next_seq: 9,
            segment_count: 5,
            entry_count: 240,
            generation: 3,
            rule_pages: 1,
            key_write_count: 5,
            may_have_orphans: true,
        };
        checks::every_flipped_bit_is_noticed(&head.encode(), |b| {
            CheckpointHeader::decode(b).is_ok()
        });
    }

    #[test]
    fn a_full_page_holds_all_that_the_layout_counts_on() {
        let entries: Vec<_> = (1..=ENTRIES_PER_PAGE).map(|n| (n, Location::new(n, n, n))).collect();
        assert_eq!(decode_entries(&encode_entries(1, 1, &entries), 1, 1), Ok(entries));
    }
}
