//! [`Sha256`]: the one implementation of SHA-256 for bodies, names and keys.
use std::fmt;

use ring::digest::{Context, SHA256};

/// A running SHA-256. It uses `ring`, which takes half the time of the `sha2` crate on processors without SHA instructions.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Begins a hash.
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Returns the digest of `bytes`.
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        Self::new().chain_update(bytes).finalize()
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// Hashes the next bytes, and returns the hasher.
    #[must_use]
    pub fn chain_update(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.update(bytes);
        self
    }

    /// Returns the digest of all bytes.
    pub fn finalize(self) -> [u8; 32] {
        let digest = self.0.finish();
        std::array::from_fn(|index| digest.as_ref()[index])
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sha256").finish_non_exhaustive()
    }
}
