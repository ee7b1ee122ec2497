//! Reads the headers of safetensors files and the indexes of shards. Both are streamed, because they have an entry for each tensor.
use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufRead as _, BufReader, Read};

use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Maximum size of a safetensors header, as the format defines it. Also used as the size limit for shard index files.
const MAX_JSON_BYTES: u64 = 100_000_000;
/// Maximum number of weight shards in a model, which follows from the five-digit numbers in shard file names.
const MAX_SHARDS: usize = 100_000;
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The length of a safetensors file according to its header.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StatedLength {
    Bytes(u64),
    /// The file ends within its header.
    BeyondEnd,
    NoHeader,
}

pub(super) fn stated_length(mut file: impl Read) -> StatedLength {
    let mut prefix = [0; 8];
    let header_len = file.read_exact(&mut prefix).map_or(0, |()| u64::from_le_bytes(prefix));
    if !(1..=MAX_JSON_BYTES).contains(&header_len) {
        return StatedLength::NoHeader;
    }
    let mut header = file.take(header_len);
    let data_len = {
        let mut json = serde_json::Deserializer::from_reader(BufReader::new(&mut header));
        json.deserialize_map(DataLengthVisitor).and_then(|len| json.end().map(|()| len))
    };
    match data_len {
        Ok(len) => StatedLength::Bytes(len.saturating_add(8 + header_len)),
        Err(error) if error.is_eof() && header.limit() > 0 => StatedLength::BeyondEnd,
        Err(_) => StatedLength::NoHeader,
    }
}

/// Returns the shard paths in the `weight_map` of an index file. They are relative to the index's folder.
pub(super) fn read_shard_paths(index: impl Read) -> serde_json::Result<BTreeSet<String>> {
    #[derive(Deserialize)]
    struct Index {
        #[serde(deserialize_with = "shard_names")]
        weight_map: BTreeSet<String>,
    }
    let mut index = BufReader::new(index.take(MAX_JSON_BYTES));
    if index.fill_buf().is_ok_and(|bytes| bytes.starts_with(BYTE_ORDER_MARK)) {
        index.consume(BYTE_ORDER_MARK.len());
    }
    serde_json::from_reader(index).map(|Index { weight_map }| weight_map)
}

fn shard_names<'de, D: Deserializer<'de>>(map: D) -> Result<BTreeSet<String>, D::Error> {
    map.deserialize_map(ShardNamesVisitor)
}

struct ShardNamesVisitor;

impl<'de> Visitor<'de> for ShardNamesVisitor {
    type Value = BTreeSet<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the file of each tensor")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut shards = BTreeSet::new();
        while let Some((IgnoredAny, shard)) = map.next_entry::<IgnoredAny, String>()? {
            if shards.insert(shard) && shards.len() > MAX_SHARDS {
                return Err(A::Error::custom("too many shards"));
            }
        }
        Ok(shards)
    }
}

/// A serde visitor that finds the end offset of the last tensor in a safetensors header.
struct DataLengthVisitor;

impl<'de> Visitor<'de> for DataLengthVisitor {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the place of each tensor")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<u64, A::Error> {
        #[derive(Deserialize)]
        struct Tensor {
            data_offsets: (u64, u64),
        }
        let mut end_offset = 0_u64;
        while let Some(name) = map.next_key::<String>()? {
            if name == "__metadata__" {
                map.next_value::<IgnoredAny>()?;
            } else {
                end_offset = end_offset.max(map.next_value::<Tensor>()?.data_offsets.1);
            }
        }
        Ok(end_offset)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn a_cut_file_never_has_its_stated_length(
            lens in vec(0..40_usize, 0..5),
            padding in 0..8_usize,
            cut in any::<prop::sample::Index>(),
        ) {
            let mut header = json!({ "__metadata__": { "data_offsets": "none" } });
            let mut end = 0;
            for (at, len) in lens.into_iter().enumerate() {
                header[(9 - at).to_string()] = json!({ "data_offsets": [end, end + len] });
                end += len;
            }
            let header = format!("{header}{}", " ".repeat(padding));
            let mut file = [&(header.len() as u64).to_le_bytes()[..], header.as_bytes()].concat();
            file.resize(file.len() + end, 7);
            let whole = StatedLength::Bytes(file.len() as u64);
            prop_assert_eq!(&stated_length(&file[..]), &whole);
            let stated = stated_length(&file[..8 + cut.index(file.len() - 8)]);
            prop_assert!(stated == whole || stated == StatedLength::BeyondEnd);
        }

        #[test]
        fn random_bytes_and_zeros_have_no_header(mut bytes in vec(any::<u8>(), 0..64)) {
            prop_assert_eq!(stated_length(&bytes[..]), StatedLength::NoHeader);
            bytes.fill(0);
            prop_assert_eq!(stated_length(&bytes[..]), StatedLength::NoHeader);
        }

        #[test]
        fn an_index_is_read_however_it_was_saved(map in btree_map(".{0,4}", ".{0,4}", 0..5)) {
            let index = json!({ "metadata": {}, "weight_map": map });
            let shards: BTreeSet<String> = map.into_values().collect();
            for text in [index.to_string(), format!("\u{feff}{index:#}").replace('\n', "\r\n")] {
                prop_assert_eq!(&read_shard_paths(text.as_bytes()).unwrap(), &shards);
                prop_assert!(read_shard_paths(&text.as_bytes()[..text.len() - 1]).is_err());
            }
        }
    }
}
