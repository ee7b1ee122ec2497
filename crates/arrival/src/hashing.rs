//! [`BackgroundHasher`]: hashes a long body on another thread, while the caller's thread receives the next bytes and serves other clients.
use std::io;
use std::sync::LazyLock;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, spawn_blocking};

/// Number of bytes that a background thread hashes in one batch. For shorter input, switching threads would cost more than hashing.
const BATCH_BYTES: usize = 256 * 1024;
const LARGE_BATCH_BYTES: usize = 2 << 20;
/// Each chunk counts as at least this many bytes towards the batch size, because even a tiny chunk may keep a whole read buffer allocated.
const MIN_CHUNK_BYTES: usize = 8 * 1024;

/// Limits concurrent background hashing to one batch per CPU core.
static HASH_PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// Feeds one body into the hasher state `S`, on a background thread if the body is long. Buffers at most two batches of input. Hashing
/// fails only during runtime shutdown.
#[doc(hidden)]
#[derive(Debug)]
pub struct BackgroundHasher<S> {
    /// The hasher state. `None` while `job` owns it.
    state: Option<S>,
    job: Option<JoinHandle<io::Result<S>>>,
    update_fn: fn(&mut S, &[u8]),
    /// The chunks that wait to be hashed.
    batch: Vec<Bytes>,
    batch_bytes: usize,
    max_batch_bytes: usize,
    total_bytes: usize,
}

impl<S: Send + 'static> BackgroundHasher<S> {
    /// Creates a hasher from the initial `state`. `update_fn` feeds bytes into that state.
    pub fn new(state: S, update_fn: fn(&mut S, &[u8])) -> Self {
        Self {
            state: Some(state),
            job: None,
            update_fn,
            batch: Vec::new(),
            batch_bytes: 0,
            max_batch_bytes: BATCH_BYTES,
            total_bytes: 0,
        }
    }

    /// Raises the batch size to 2 MiB, which means fewer thread switches but more memory per hasher. Use this only where the number of
    /// hashers does not grow with the number of clients.
    #[must_use]
    pub fn with_large_batches(self) -> Self {
        Self { max_batch_bytes: LARGE_BATCH_BYTES, ..self }
    }

    /// Adds the next chunk to the hash. Waits if a batch is full while the previous one is being
    /// hashed.
    pub async fn update(&mut self, chunk: Bytes) -> io::Result<()> {
        self.push(chunk);
        self.flush_if_full().await
    }

    /// Adds a chunk without waiting, so that a cancellation cannot lose it. Call
    /// [`Self::flush_if_full`] afterwards.
    pub fn push(&mut self, chunk: Bytes) {
        self.total_bytes = self.total_bytes.saturating_add(chunk.len());
        if let Some(state) = self.state.as_mut().filter(|_| self.total_bytes <= BATCH_BYTES) {
            (self.update_fn)(state, &chunk);
        } else {
            self.batch_bytes += chunk.len().max(MIN_CHUNK_BYTES);
            self.batch.push(chunk);
        }
    }

    /// Starts to hash the batch if it is full, after waiting for the previous batch. This is
    /// cancel-safe.
    pub async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.batch_bytes >= self.max_batch_bytes { self.spawn_batch().await } else { Ok(()) }
    }

    /// Hashes the remaining bytes and returns the state. A second call fails. This is cancel-safe.
    pub async fn finish(&mut self) -> io::Result<S> {
        if !self.batch.is_empty() {
            self.spawn_batch().await?;
        }
        self.take_state().await
    }

    async fn spawn_batch(&mut self) -> io::Result<()> {
        let mut state = self.take_state().await?;
        let update_fn = self.update_fn;
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        // Acquire the permit in a separate task. The caller's future may go unpolled while its client is slow, and would tie up the permit
        // for that time.
        self.job = Some(tokio::spawn(async move {
            let permit = HASH_PERMITS.acquire().await;
            let hash_task = spawn_blocking(move || {
                let _permit = permit;
                for chunk in batch {
                    update_fn(&mut state, &chunk);
                }
                state
            });
            Ok(hash_task.await?)
        }));
        Ok(())
    }

    async fn take_state(&mut self) -> io::Result<S> {
        let Some(job) = &mut self.job else {
            return self.state.take().ok_or_else(|| io::ErrorKind::Interrupted.into());
        };
        let result = job.await;
        self.job = None;
        result?
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn a_long_body_is_hashed_elsewhere_in_order_and_in_bounded_batches() {
        let body: Bytes = (0..500_003_u32).flat_map(u32::to_le_bytes).collect();
        for step in [1000, 100_000, body.len()] {
            let state = (Vec::new(), thread::current().id(), 0);
            let mut hashing = BackgroundHasher::new(state, |(seen, caller, inline), bytes| {
                seen.extend_from_slice(bytes);
                *inline += if thread::current().id() == *caller { bytes.len() } else { 0 };
            });
            for chunk in body.chunks(step) {
                hashing.update(body.slice_ref(chunk)).await.expect("hashed");
                assert!(hashing.batch.len() * step.max(MIN_CHUNK_BYTES) < BATCH_BYTES);
            }
            let (seen, _, inline) = hashing.finish().await.expect("hashed");
            assert!(seen == body);
            assert_eq!(inline, BATCH_BYTES / step * step);
        }
    }
}
