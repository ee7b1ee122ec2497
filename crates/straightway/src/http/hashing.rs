//! Hashes a long upload on another thread, while the network thread receives its next bytes and serves other clients.
use std::sync::LazyLock;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

use super::digest::BodyHasher;

/// Bytes that another thread hashes at a time. An upload holds at most two batches.
const BATCH_BYTES: usize = 256 * 1024;
/// Most chunks in a batch, because each may keep a whole read buffer.
const BATCH_CHUNKS: usize = 32;
/// The beginning of a body that is hashed where it arrives. For a short body, two thread switches would take longer.
const FIRST_BYTES: u64 = 256 * 1024;

/// One permit for each batch that may be hashed at a time. `None`: there is one core, so another thread would only add switches.
static CORES: LazyLock<Option<Semaphore>> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores > 1).then(|| Semaphore::new(cores))
});

/// The hashing of one body.
pub(super) struct Hashing {
    cores: Option<&'static Semaphore>,
    /// The state after all bytes before `job`, or before `batch` if there is no job.
    hasher: BodyHasher,
    job: Option<JoinHandle<BodyHasher>>,
    /// The chunks that come next, by reference.
    batch: Vec<Bytes>,
    len: u64,
}

impl Hashing {
    pub(super) fn new(hasher: BodyHasher) -> Self {
        Self { cores: CORES.as_ref(), hasher, job: None, batch: Vec::new(), len: 0 }
    }

    /// Takes the next bytes. Waits if a batch is full while the previous one is being hashed.
    pub(super) async fn update(&mut self, chunk: Bytes) -> Result<(), JoinError> {
        self.len += chunk.len() as u64;
        let Some(cores) = self.cores.filter(|_| self.len > FIRST_BYTES) else {
            self.hasher.update(&chunk);
            return Ok(());
        };
        self.batch.push(chunk);
        if self.batch.len() < BATCH_CHUNKS
            && self.batch.iter().map(Bytes::len).sum::<usize>() < BATCH_BYTES
        {
            return Ok(());
        }
        self.settle().await?;
        let core = cores.acquire().await;
        let (hasher, batch) = (self.hasher.clone(), std::mem::take(&mut self.batch));
        self.job = Some(spawn_blocking(move || {
            let _core = core;
            hash(hasher, &batch)
        }));
        Ok(())
    }

    /// The state after all bytes. Fails only while the node stops.
    pub(super) async fn finish(mut self) -> Result<BodyHasher, JoinError> {
        self.settle().await?;
        Ok(hash(self.hasher, &self.batch))
    }

    async fn settle(&mut self) -> Result<(), JoinError> {
        if let Some(job) = self.job.take() {
            self.hasher = job.await?;
        }
        Ok(())
    }
}

fn hash(mut hasher: BodyHasher, chunks: &[Bytes]) -> BodyHasher {
    for chunk in chunks {
        hasher.update(chunk);
    }
    hasher
}

#[cfg(test)]
mod tests {
    use md5::Md5;
    use sha2::{Digest as _, Sha256};
    use straightway_testing::random_bytes;

    use super::super::digest::Announced;
    use super::*;

    #[tokio::test]
    async fn a_long_body_is_hashed_elsewhere_in_order_and_in_bounded_batches() {
        static ONE: Semaphore = Semaphore::const_new(1);
        let body = Bytes::from(random_bytes(1, 2_000_003));
        let announced = Announced { sha256: Vec::new(), md5: vec![Md5::digest(&body).into()] };
        for (cores, step) in [(Some(&ONE), 1000), (Some(&ONE), 100_000), (None, 100_000)] {
            let mut hashing = Hashing { cores, ..Hashing::new(announced.hasher()) };
            for chunk in body.chunks(step) {
                hashing.update(body.slice_ref(chunk)).await.expect("hashed");
                let waiting = hashing.batch.len();
                assert!(waiting < BATCH_CHUNKS && waiting * step < BATCH_BYTES + step);
            }
            assert_eq!(hashing.job.is_some(), cores.is_some());
            let digest = announced.verify(hashing.finish().await.expect("hashed"));
            assert_eq!(digest, Some(Sha256::digest(&body).into()));
        }
    }
}
