//! The journal format: a log of index changes, stored as a ring buffer of blocks. The file holds two copies.
use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::format::{BLOCK_BYTES as BLOCK, FieldReader, FieldWriter, FormatError, seal, unseal};

/// Bytes of a journal block.
pub(crate) const BLOCK_BYTES: usize = BLOCK;

const MAGIC: [u8; 8] = *b"SwJournl";
const ERROR_SUBJECT: &str = "a journal block";
/// Bytes of a block's header: magic number, epoch, sequence number, last synced block and count of records.
const HEADER_BYTES: usize = 8 + 8 + 8 + 8 + 2;

/// One change, as the journal stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JournalRecord {
    /// Points a key to newly written data at `location`.
    Insert { hash: u64, location: Location, extent_units: u64 },
    /// An object was moved within the cache file. Points its key to the new location `to`, but only if the key still points to `from`.
    Move { hash: u64, from: Location, to: Location, extent_units: u64 },
    /// A key is removed.
    Remove { hash: u64 },
    /// A segment was opened for writing, or was extended. A segment is a run of regions (fixed-size units of the cache file) that is filled
    /// and freed as a whole.
    SegmentOpen { seq: u64, first_region: u32, regions: u32, class: u8 },
    /// A segment was freed, which invalidates all index entries that point into it.
    SegmentFree { seq: u64, first_region: u32 },
    /// Purges the previously stored objects that match a key prefix or a tag.
    Purge(PurgeRule),
}

/// A builder that packs records into one journal block.
#[derive(Debug)]
pub(crate) struct BlockBuilder {
    block: Box<[u8; BLOCK]>,
    offset: usize,
    record_count: u16,
    header_fields: [u64; 3],
}

impl BlockBuilder {
    /// Starts journal block number `seq`. `last_flushed_block` is the highest block known to be flushed, which lets recovery detect lost
    /// blocks.
    pub(crate) fn new(epoch: u64, seq: u64, last_flushed_block: u64) -> Self {
        Self {
            block: Box::new([0; BLOCK]),
            offset: HEADER_BYTES,
            record_count: 0,
            header_fields: [epoch, seq, last_flushed_block],
        }
    }

    /// Appends `record` to the block. Returns `false` if the record does not fit.
    pub(crate) fn push(&mut self, record: &JournalRecord) -> bool {
        if let JournalRecord::Purge(rule) = record {
            return self.push_rule(rule);
        }
        let mut bytes = [0; 40];
        let mut w = FieldWriter::new(&mut bytes);
        match *record {
            JournalRecord::Insert { hash, location, extent_units } => {
                w.u8(1);
                w.u64(hash);
                w.u64(location.get());
                w.u64(extent_units);
            }
            JournalRecord::Move { hash, from, to, extent_units } => {
                w.u8(2);
                w.u64(hash);
                w.u64(from.get());
                w.u64(to.get());
                w.u64(extent_units);
            }
            JournalRecord::Remove { hash } => {
                w.u8(3);
                w.u64(hash);
            }
            JournalRecord::SegmentOpen { seq, first_region, regions, class } => {
                w.u8(4);
                w.u64(seq);
                w.u32(first_region);
                w.u32(regions);
                w.u8(class);
            }
            JournalRecord::SegmentFree { seq, first_region } => {
                w.u8(5);
                w.u64(seq);
                w.u32(first_region);
            }
            JournalRecord::Purge(_) => {}
        }
        let len = w.position();
        let end = self.offset + len;
        if end > BLOCK - 4 {
            return false;
        }
        self.block[self.offset..end].copy_from_slice(&bytes[..len]);
        self.offset = end;
        self.record_count += 1;
        true
    }

    fn push_rule(&mut self, rule: &PurgeRule) -> bool {
        let end = self.offset + 1 + rule.encoded_len();
        if end > BLOCK - 4 {
            return false;
        }
        let mut w = FieldWriter::new(&mut self.block[self.offset..end]);
        w.u8(6);
        rule.encode(&mut w);
        self.offset = end;
        self.record_count += 1;
        true
    }

    /// Adds the journal block's header and checksum, and copies the block to `out`.
    pub(crate) fn finish(mut self, out: &mut [u8; BLOCK]) {
        let mut w = FieldWriter::new(&mut self.block[..]);
        w.put(&MAGIC);
        for field in self.header_fields {
            w.u64(field);
        }
        w.u16(self.record_count);
        seal(&mut self.block);
        *out = *self.block;
    }
}

/// A borrowed view of a journal block whose checksum has been verified.
#[derive(Debug, Clone)]
pub(crate) struct BlockView<'a> {
    pub(crate) epoch: u64,
    pub(crate) seq: u64,
    pub(crate) last_flushed_block: u64,
    record_count: u16,
    records: FieldReader<'a>,
}

impl<'a> BlockView<'a> {
    pub(crate) fn parse(block: &'a [u8; BLOCK]) -> Result<Self, FormatError> {
        let mut r = unseal(block, MAGIC, ERROR_SUBJECT)?;
        Ok(Self {
            epoch: r.u64()?,
            seq: r.u64()?,
            last_flushed_block: r.u64()?,
            record_count: r.u16()?,
            records: r,
        })
    }

    /// Iterates over the block's records in order, and stops after the first error.
    pub(crate) fn records(
        &self,
    ) -> impl Iterator<Item = Result<JournalRecord, FormatError>> + use<'a> {
        let mut reader = self.records.clone();
        let mut has_failed = false;
        (0..self.record_count).map_while(move |_| {
            if has_failed {
                return None;
            }
            let record = decode_record(&mut reader);
            has_failed = record.is_err();
            Some(record)
        })
    }
}

fn decode_record(r: &mut FieldReader<'_>) -> Result<JournalRecord, FormatError> {
    let parse_location = |raw: u64| {
        Location::from_raw(raw).ok_or(FormatError::Field {
            what: "location",
            value: 0,
            reason: "is none",
        })
    };
    let kind = r.u8()?;
    Ok(match kind {
        1 => JournalRecord::Insert {
            hash: r.u64()?,
            location: parse_location(r.u64()?)?,
            extent_units: r.u64()?,
        },
        2 => JournalRecord::Move {
            hash: r.u64()?,
            from: parse_location(r.u64()?)?,
            to: parse_location(r.u64()?)?,
            extent_units: r.u64()?,
        },
        3 => JournalRecord::Remove { hash: r.u64()? },
        4 => JournalRecord::SegmentOpen {
            seq: r.u64()?,
            first_region: r.u32()?,
            regions: r.u32()?,
            class: r.u8()?,
        },
        5 => JournalRecord::SegmentFree { seq: r.u64()?, first_region: r.u32()? },
        6 => JournalRecord::Purge(PurgeRule::decode(r)?),
        other => {
            return Err(FormatError::Field {
                what: "record kind",
                value: u64::from(other),
                reason: "unknown",
            });
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checks;
    use crate::format::rule::RuleScope;
    use proptest::prelude::*;
    use straightway_testing::rounds;

    fn any_record() -> impl Strategy<Value = JournalRecord> {
        let place = (1..1u64 << 38, any::<u64>(), 0..1u64 << 30)
            .prop_map(|(unit, seq, units)| Location::new(unit, seq, units));
        prop_oneof![
            (any::<u64>(), place.clone(), any::<u64>()).prop_map(
                |(hash, location, extent_units)| JournalRecord::Insert {
                    hash,
                    location,
                    extent_units
                }
            ),
            (any::<u64>(), place.clone(), place, any::<u64>()).prop_map(
                |(hash, from, to, extent_units)| JournalRecord::Move {
                    hash,
                    from,
                    to,
                    extent_units
                }
            ),
            any::<u64>().prop_map(|hash| JournalRecord::Remove { hash }),
            any::<(u64, u32, u32, u8)>().prop_map(|(seq, first_region, regions, class)| {
                JournalRecord::SegmentOpen { seq, first_region, regions, class }
            }),
            any::<(u64, u32)>()
                .prop_map(|(seq, first_region)| JournalRecord::SegmentFree { seq, first_region }),
            any::<(u64, bool, String)>().prop_map(|(generation, prefix, text)| {
                let scope = if prefix {
                    RuleScope::Prefix(text.into())
                } else {
                    RuleScope::Tag(text.into())
                };
                JournalRecord::Purge(PurgeRule { generation, scope })
            }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(rounds(32, 256)))]

        #[test]
        fn records_come_back_in_order(records in proptest::collection::vec(any_record(), 0..300), epoch: u64, seq: u64, synced: u64) {
            let mut builder = BlockBuilder::new(epoch, seq, synced);
            let fitted = records.iter().take_while(|record| builder.push(record)).count();
            prop_assert!(fitted == records.len() || fitted >= 20);
            let mut block = [0; BLOCK];
            builder.finish(&mut block);
            let view = BlockView::parse(&block).expect("sound");
            prop_assert_eq!((view.epoch, view.seq, view.last_flushed_block), (epoch, seq, synced));
            let back: Result<Vec<JournalRecord>, _> = view.records().collect();
            prop_assert_eq!(back.expect("sound"), &records[..fitted]);
        }

        #[test]
        fn invented_blocks_never_panic(content in proptest::collection::vec(any::<u8>(), 26..400), count: u16, kind in 0..8u8) {
            let mut content = content;
            content[24..26].copy_from_slice(&count.to_le_bytes());
            // Nearly all random kinds would be unknown.
            content.iter_mut().skip(26).step_by(17).for_each(|byte| *byte = kind);
            let block = checks::sealed(MAGIC, &content);
            let view = BlockView::parse(&block).expect("its checksum is right");
            let read: Vec<_> = view.records().collect();
            prop_assert!(read.len() <= usize::from(count));
            prop_assert!(read.iter().rev().skip(1).all(Result::is_ok), "an error ends them");
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let mut builder = BlockBuilder::new(1, 2, 3);
        let location = Location::new(9, 8, 7);
        let records = [
            JournalRecord::Insert { hash: 1, location, extent_units: 7 },
            JournalRecord::Move { hash: 1, from: location, to: location, extent_units: 7 },
            JournalRecord::Remove { hash: 1 },
            JournalRecord::SegmentOpen { seq: 4, first_region: 5, regions: 6, class: 1 },
            JournalRecord::SegmentFree { seq: 4, first_region: 5 },
            JournalRecord::Purge(PurgeRule { generation: 3, scope: RuleScope::Tag("red".into()) }),
        ];
        assert!(records.iter().all(|record| builder.push(record)));
        let mut block = [0; BLOCK];
        builder.finish(&mut block);
        checks::every_flipped_bit_is_noticed(&block, |b| BlockView::parse(b).is_ok());
    }
}
