//! [`WrittenIndex`]: the documents that a node writes from its records, in place of a service that it cannot ask.
use std::collections::BTreeMap;

use super::signing::SigningKey;
use crate::checksum::ChecksumAlgorithm;
use crate::record::ArtifactRecord;

/// Documents that are written together, because they must agree with each other.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WrittenIndex {
    /// The beginning of their paths.
    pub folder: String,
    /// The package whose records they describe. They are written offline, and in an outage if nothing is stored.
    ///
    /// `None` for an index of many packages. It is written only offline, and a stored one stays until an import brings a
    /// [row](crate::record::IndexRow) below `folder`.
    pub package: Option<String>,
}

/// All that the documents of a [`WrittenIndex`] depend on.
#[derive(Debug)]
pub struct IndexInputs<'a> {
    /// The records of the package, or of the whole mirror. A file that clients cannot get is left out of its record. A record has
    /// each tag that has ever led to it, and the one that got a tag last is the last.
    pub records: &'a [ArtifactRecord],
    /// When a command last changed the records, in Unix milliseconds. It is never ahead of the node's clock.
    pub changed_ms: u64,
    /// The route's key, for a kind that [can sign](super::PlainFiles::can_sign).
    pub signing_key: Option<&'a SigningKey>,
}

/// By their paths, which are not percent-encoded.
pub type WrittenDocuments = BTreeMap<String, WrittenDocument>;

/// The answer for one path of a [`WrittenIndex`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WrittenDocument {
    /// These bytes.
    Bytes {
        /// The value of `Content-Type`.
        content_type: &'static str,
        /// The body.
        body: Vec<u8>,
    },
    /// The stored file at this percent-encoded path.
    File(String),
    /// The checksum of the stored file at this percent-encoded path, in hexadecimal digits.
    Checksum(String, ChecksumAlgorithm),
}
