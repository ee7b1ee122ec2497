//! Names, the entries of the sorted runs: an object's key, or one of its tags with the hash of the key.
//!
//! ```text
//! key                        for a list or a purge by prefix
//! NUL tag NUL hash of key    for a purge by tag
//! ```
//! Tag entries begin with NUL, so they cannot collide with keys. Only the cache's internal keys begin with NUL, and those are not indexed.
//! A tag entry holds the key's hash instead of the key, so an object with 64 tags and a long key still has short tag entries.
use crate::format::extent::MAX_TAG_BYTES;
use crate::meta::MAX_KEY_BYTES;

const NUL: u8 = 0;
const HASH_BYTES: usize = 8;
/// The lower bound of all key entries in the key index. Tag entries start with NUL, so they sort before this bound.
pub(super) const FIRST_KEY: &[u8] = &[NUL + 1];
/// Maximum length of a key index entry (a key or an encoded tag), in bytes.
pub(super) const MAX_NAME_BYTES: usize = {
    let longest_tag = 1 + MAX_TAG_BYTES + 1 + HASH_BYTES;
    if longest_tag > MAX_KEY_BYTES { longest_tag } else { MAX_KEY_BYTES }
};

/// Whether `key` belongs to the cache's internal data. Such keys begin with NUL.
pub(super) fn is_internal(key: &str) -> bool {
    key.as_bytes().first() == Some(&NUL)
}

/// Builds `NUL tag NUL`, the prefix of all key index entries for `tag`. Returns `None` if the tag is empty or contains NUL.
pub(super) fn tag_prefix(tag: &str) -> Option<Vec<u8>> {
    if tag.is_empty() || tag.as_bytes().contains(&NUL) {
        return None;
    }
    let mut prefix = Vec::with_capacity(1 + tag.len() + 1 + HASH_BYTES);
    prefix.push(NUL);
    prefix.extend_from_slice(tag.as_bytes());
    prefix.push(NUL);
    Some(prefix)
}

/// Builds the key index entry `NUL tag NUL hash`, where `hash` is the tagged object's key hash. Returns `None` for an invalid tag.
pub(super) fn encode_tag_entry(tag: &str, hash: u64) -> Option<Vec<u8>> {
    let mut name = tag_prefix(tag)?;
    name.extend_from_slice(&hash.to_be_bytes());
    Some(name)
}

/// A parsed key index entry: either an object's key or a tag entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ParsedName<'a> {
    Key(&'a str),
    /// A tag entry, with the tagged object's key hash.
    Tagged(u64),
}

impl<'a> ParsedName<'a> {
    /// Parses a key index entry. Returns `None` if the bytes are malformed.
    pub(super) fn parse(name: &'a [u8]) -> Option<Self> {
        if name.first()? == &NUL {
            let hash = name.last_chunk::<HASH_BYTES>()?;
            return Some(Self::Tagged(u64::from_be_bytes(*hash)));
        }
        std::str::from_utf8(name).ok().map(Self::Key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_keys_are_distinguished() {
        let name = encode_tag_entry("news", 7).expect("a tag");
        assert_eq!(ParsedName::parse(&name), Some(ParsedName::Tagged(7)));
        assert!(name.as_slice() < FIRST_KEY && name.len() <= MAX_NAME_BYTES);
        assert_eq!(ParsedName::parse(b"news/1"), Some(ParsedName::Key("news/1")));
        assert_eq!(ParsedName::parse(b"\xff"), None);
        assert_eq!(
            (encode_tag_entry("", 7), encode_tag_entry("a\0b", 7)),
            (None, None),
            "no purge names these"
        );
        let other = encode_tag_entry("news2", 7).expect("a tag");
        assert!(!other.starts_with(&tag_prefix("news").expect("a tag")));
    }
}
