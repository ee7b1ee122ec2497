//! The operations that an import or export runs on the cluster member that stores a response.
use serde::{Deserialize, Serialize};

use super::error::TransferStream;

/// An operation on one response, for an import or an export. The member that holds the response carries it out.
#[derive(Debug, Serialize, Deserialize)]
pub enum HolderCall {
    /// Store the response, unless its body fails one of the digests.
    Store {
        /// The header fields of the response.
        fields: Vec<(String, String)>,
        /// The length of the body in bytes.
        len: u64,
        /// The digests that the body must have, as `ALGORITHM:HEX`.
        digests: Vec<String>,
    },
    /// Store one slice of a body that is spread across members. If `index` is `None`, store the response headers instead. A member's slices
    /// become readable once it has stored the headers.
    StoreStriped {
        /// The header fields of the response.
        fields: Vec<(String, String)>,
        /// The length of the whole body in bytes.
        len: u64,
        /// `(body ID, slice length in bytes)`. The body ID is part of each slice's cache key.
        slices: (u64, u64),
        /// The index of the slice to store, or `None` to store the response headers.
        index: Option<u64>,
        /// The CRC-32C of the slice. The sender checks the body's digests, so nothing else would find damage on the way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checksum: Option<u32>,
    },
    /// Check whether the whole response is stored.
    Check {
        /// The digest and length that the response must have. If `None`, any 200 response matches.
        file: Option<ExpectedFile>,
        /// Whether the check marks the response as recently used, which delays its eviction.
        is_use: bool,
    },
    /// Read the response's body.
    Read,
    /// Read a stored response for the request's URL, regardless of the credentials that fetched it. Considers only responses that match
    /// `file`, if it is set, and skips the first `skip` of them.
    ReadAny {
        /// The digest and length that the response must have. If `None`, any complete 200 response matches.
        file: Option<ExpectedFile>,
        /// The number of matching responses to skip, so that the caller can read each variant in turn.
        skip: usize,
    },
    /// Check that the cache has room for `bytes`, in addition to the files that are protected from eviction. Also check that it accepts a
    /// single file of `longest` bytes.
    Room {
        /// The total length of all files in bytes.
        bytes: u64,
        /// The length of the longest file in bytes.
        longest: u64,
    },
}

/// The digest and length that a stored file must have.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExpectedFile {
    /// The expected digest. `None`: the service states no digest.
    pub digest: Option<String>,
    /// The expected length in bytes. `None`: any length will do.
    pub len: Option<u64>,
    /// The cache key under which the body was last found. It is tried before scanning the URL's other keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<String>,
}

/// A body's length and byte stream. The stream ends early on a read error.
pub type FoundBody = (u64, TransferStream<'static>);
