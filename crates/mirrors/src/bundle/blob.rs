//! [`BundleBlob`]: a file of a bundle.
use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

/// A file below `blobs/sha256/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleBlob {
    /// The digits of its SHA-256.
    pub hex: String,
    /// Its length.
    pub len: u64,
}

impl BundleBlob {
    /// The blob with these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self { hex: HEXLOWER.encode(&Sha256::digest(bytes)), len: bytes.len() as u64 }
    }
}
