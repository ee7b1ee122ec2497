//! [`BodyHasher`]: checks the length and the digests of a file in a bundle.
use bytes::Bytes;
use straightway_arrival::BackgroundHasher;
use straightway_mirrors::bundle::BundleError;
use straightway_mirrors::{Digest, Hasher};

use super::error::TransferError;

/// Computes several digests of one body.
pub struct BodyHasher {
    background: BackgroundHasher<Vec<Hasher>>,
    /// The number of body bytes that are still expected.
    remaining: u64,
}

impl BodyHasher {
    /// Creates a hasher for a body of `len` bytes.
    pub fn new(digests: &[Digest], len: u64) -> Self {
        let hashers = digests.iter().filter_map(|digest| digest.hasher(Some(len))).collect();
        let background = BackgroundHasher::<Vec<Hasher>>::new(hashers, |hashers, bytes| {
            for hasher in hashers {
                hasher.update(bytes);
            }
        });
        Self { background: background.with_large_batches(), remaining: len }
    }

    /// Hashes the next bytes. Fails if they exceed the body's length.
    pub async fn update(&mut self, bytes: Bytes) -> Result<(), TransferError> {
        self.remaining =
            self.remaining.checked_sub(bytes.len() as u64).ok_or(TransferError::Interrupted)?;
        self.background.update(bytes).await.map_err(|_| TransferError::Interrupted)
    }

    /// Returns the hashers after the last byte. Fails if bytes are missing.
    pub async fn finish(mut self) -> Result<Vec<Hasher>, TransferError> {
        if self.remaining > 0 {
            return Err(BundleError::Truncated.into());
        }
        self.background.finish().await.map_err(|_| TransferError::Interrupted)
    }

    /// Checks that the hashed body matches the expected length and all expected digests. `name` is only used in the error message.
    pub async fn verify(self, name: &str) -> Result<(), TransferError> {
        let all_match = self.finish().await?.iter().all(Hasher::matches);
        if all_match { Ok(()) } else { Err(BundleError::WrongDigest(format!("{name:?}")).into()) }
    }
}
