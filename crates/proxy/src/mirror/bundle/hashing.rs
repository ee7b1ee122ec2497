//! [`BodyHasher`]: hashes a body on another thread, while the next bytes are received and written.
use bytes::Bytes;
use straightway_mirrors::bundle::BundleError;
use straightway_mirrors::{Digest, Hasher};
use tokio::task::{JoinHandle, spawn_blocking};

use super::error::TransferError;

/// Bytes that are hashed at a time. Twice as many may be held.
const BATCH_BYTES: usize = 2 << 20;

/// Computes several digests of one body.
pub(super) struct BodyHasher {
    /// Empty while `running` has them.
    hashers: Vec<Hasher>,
    running: Option<JoinHandle<Vec<Hasher>>>,
    batch: Vec<Bytes>,
    batch_bytes: usize,
    /// The bytes that are yet to come.
    left: u64,
}

impl BodyHasher {
    pub(super) fn new(digests: &[Digest], len: u64) -> Self {
        let hashers = digests.iter().filter_map(|digest| digest.hasher(Some(len))).collect();
        Self { hashers, running: None, batch: Vec::new(), batch_bytes: 0, left: len }
    }

    pub(super) async fn update(&mut self, bytes: Bytes) -> Result<(), TransferError> {
        self.left = self.left.checked_sub(bytes.len() as u64).ok_or(TransferError::Interrupted)?;
        // A short piece may hold a much larger buffer.
        self.batch_bytes += bytes.len().max(BATCH_BYTES / 256);
        self.batch.push(bytes);
        if self.batch_bytes >= BATCH_BYTES { self.start().await } else { Ok(()) }
    }

    /// Fails if bytes are missing.
    pub(super) async fn finish(mut self) -> Result<Vec<Hasher>, TransferError> {
        if self.left > 0 {
            return Err(BundleError::Cut.into());
        }
        if !self.batch.is_empty() {
            self.start().await?;
        }
        self.join().await
    }

    /// Fails unless the file with this name has all of its digests.
    pub(super) async fn verify(self, name: &str) -> Result<(), TransferError> {
        let is_right = self.finish().await?.iter().all(Hasher::matches);
        if is_right { Ok(()) } else { Err(BundleError::WrongDigest(format!("{name:?}")).into()) }
    }

    async fn start(&mut self) -> Result<(), TransferError> {
        let (mut hashers, batch) = (self.join().await?, std::mem::take(&mut self.batch));
        self.batch_bytes = 0;
        self.running = Some(spawn_blocking(move || {
            for hasher in &mut hashers {
                for bytes in &batch {
                    hasher.update(bytes);
                }
            }
            hashers
        }));
        Ok(())
    }

    async fn join(&mut self) -> Result<Vec<Hasher>, TransferError> {
        match self.running.take() {
            Some(running) => running.await.map_err(|_| TransferError::Interrupted),
            None => Ok(std::mem::take(&mut self.hashers)),
        }
    }
}
