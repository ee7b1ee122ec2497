//! [`LockHash`]: a hash that a lock demands of a file.
use std::fmt;

use crate::digest::Digest;
use crate::kind::RecordKind;

/// One of the hashes that a lock allows.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LockHash {
    /// A digest of the bytes.
    Digest(Digest),
    /// Their MD5, in hexadecimal digits in lower case.
    Md5(String),
    /// A hash that only the kind [can compute](crate::PlainFiles::hash_unpacked), as the lock spells it.
    Unpacked(RecordKind, String),
}

impl LockHash {
    /// Parses `ALGORITHM:VALUE`, which a reader of `kind` has checked.
    pub(super) fn parse(kind: Option<RecordKind>, text: &str) -> Option<Self> {
        Some(match (text.parse(), text.strip_prefix("md5:")) {
            (Ok(digest), _) => Self::Digest(digest),
            (Err(()), Some(hex)) => Self::Md5(hex.to_ascii_lowercase()),
            (Err(()), None) => Self::Unpacked(kind?, text.to_owned()),
        })
    }
}

impl fmt::Display for LockHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Digest(digest) => digest.fmt(f),
            Self::Md5(hex) => write!(f, "md5:{hex}"),
            Self::Unpacked(_, hash) => f.write_str(hash),
        }
    }
}

/// Adds `hash` for a file, unless `hashes` has a longer and so stronger one. A file may have any of its hashes, so those of several lines
/// must not add up. Returns `false` if `hash` contradicts the known one.
#[must_use]
pub(crate) fn add_hash(hashes: &mut Vec<String>, hash: String) -> bool {
    match hashes.first() {
        Some(known) if known.len() >= hash.len() => known.len() > hash.len() || *known == hash,
        _ => {
            *hashes = vec![hash];
            true
        }
    }
}
