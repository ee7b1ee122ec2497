//! [`BodyHasher`]: checks the length and the digests of a file in a bundle.
use bytes::Bytes;
use straightway_arrival::BackgroundHasher;
use straightway_mirrors::bundle::BundleError;
use straightway_mirrors::{Digest, Hasher};

use super::error::TransferError;

/// Computes several digests of one body.
pub struct BodyHasher {
    hashing: BackgroundHasher<Vec<Hasher>>,
    /// The number of body bytes that are still expected.
    left: u64,
}

impl BodyHasher {
    /// Creates a hasher for a body of `len` bytes.
    pub fn new(digests: &[Digest], len: u64) -> Self {
        let hashers = digests.iter().filter_map(|digest| digest.hasher(Some(len))).collect();
        let hashing = BackgroundHasher::<Vec<Hasher>>::new(hashers, |hashers, bytes| {
            for hasher in hashers {
                hasher.update(bytes);
            }
        });
        Self { hashing: hashing.in_long_batches(), left: len }
    }

    /// Hashes the next bytes. Fails if they exceed the body's length.
    pub async fn update(&mut self, bytes: Bytes) -> Result<(), TransferError> {
        self.left = self.left.checked_sub(bytes.len() as u64).ok_or(TransferError::Interrupted)?;
        self.hashing.update(bytes).await.map_err(|_| TransferError::Interrupted)
    }

    /// Returns the hashers after the last byte. Fails if bytes are missing.
    pub async fn finish(mut self) -> Result<Vec<Hasher>, TransferError> {
        if self.left > 0 {
            return Err(BundleError::Cut.into());
        }
        self.hashing.finish().await.map_err(|_| TransferError::Interrupted)
    }

    /// Checks that the hashed body matches the expected length and all expected digests. `name` is only used in the error message.
    pub async fn verify(self, name: &str) -> Result<(), TransferError> {
        let is_right = self.finish().await?.iter().all(Hasher::matches);
        if is_right { Ok(()) } else { Err(BundleError::WrongDigest(format!("{name:?}")).into()) }
    }
}
