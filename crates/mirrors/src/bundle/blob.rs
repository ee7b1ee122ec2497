//! [`BundleBlob`]: a file of a bundle.
//!
//! A blob is identified by its hex digest alone. The digest's length distinguishes the two OCI algorithms, SHA-256 and SHA-512.
use data_encoding::HEXLOWER;
use ring::digest::{SHA512, digest};

use crate::digest::Digest;
use crate::record::is_lower_hex;
use crate::sha256::Sha256;

const SHA256_DIGITS: usize = 64;
const SHA512_DIGITS: usize = 128;

/// A content-addressed file in a bundle's `blobs/` directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleBlob {
    /// The blob's SHA-256 in hex, or its SHA-512 if an image refers to it by that algorithm.
    pub hex: String,
    /// The blob's length in bytes.
    pub len: u64,
}

impl BundleBlob {
    /// The blob with these bytes, named by their SHA-256.
    pub fn of(bytes: &[u8]) -> Self {
        Self { hex: HEXLOWER.encode(&Sha256::digest(bytes)), len: bytes.len() as u64 }
    }

    /// Whether `bytes` have the blob's digest.
    pub(crate) fn is_of(&self, bytes: &[u8]) -> bool {
        has_digest(bytes, &self.hex)
    }

    /// Parses the blob's digest. Returns `None` if `hex` is invalid.
    pub fn digest(&self) -> Option<Digest> {
        self.digest_text().parse().ok()
    }

    /// The blob's digest in OCI descriptor format, such as `sha256:HEX`.
    pub fn digest_text(&self) -> String {
        digest_text(&self.hex)
    }
}

pub(super) fn algorithm_name(hex: &str) -> &'static str {
    if hex.len() == SHA512_DIGITS { "sha512" } else { "sha256" }
}

pub(super) fn digest_text(hex: &str) -> String {
    format!("{}:{hex}", algorithm_name(hex))
}

/// Whether `algorithm` is `sha256` or `sha512`, and `hex` is a lowercase digest of the matching length.
pub(super) fn is_blob_digest(algorithm: &str, hex: &str) -> bool {
    algorithm == algorithm_name(hex)
        && (is_lower_hex(hex, SHA256_DIGITS) || is_lower_hex(hex, SHA512_DIGITS))
}

pub(super) fn has_digest(bytes: &[u8], hex: &str) -> bool {
    if hex.len() == SHA512_DIGITS {
        HEXLOWER.encode(digest(&SHA512, bytes).as_ref()) == hex
    } else {
        BundleBlob::of(bytes).hex == hex
    }
}
