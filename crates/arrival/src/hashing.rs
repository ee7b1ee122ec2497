//! [`BackgroundHasher`]: hashes a long body on another thread, while the caller's thread receives the next bytes and serves other clients.
use std::sync::{Arc, mpsc};
use std::{io, thread};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, oneshot};
use tokio::task::spawn_blocking;

/// Number of bytes that a background thread hashes in one batch. For shorter input, switching threads would cost more than hashing.
const BATCH_BYTES: usize = 256 * 1024;
const LARGE_BATCH_BYTES: usize = 2 << 20;
/// Number of bytes that a hasher with large batches hashes on the caller's thread. That thread drives the other files of a command too.
const LARGE_BATCH_INLINE_BYTES: usize = 32 * 1024;
/// Each chunk counts as at least this many bytes towards the batch size, because even a tiny chunk may keep a whole read buffer allocated.
const MIN_CHUNK_BYTES: usize = 8 * 1024;

/// The batches that wait for a thread, at most one for each hasher.
static QUEUE: OnceCell<mpsc::Sender<Job>> = OnceCell::const_new();

type Job = Box<dyn FnOnce() + Send>;

/// Feeds one body into the hasher state `S`, on a background thread if the body is long. Buffers at most two batches of input. Hashing
/// fails only during runtime shutdown, or if no thread can be started.
#[doc(hidden)]
#[derive(Debug)]
pub struct BackgroundHasher<S> {
    /// The hasher state. `None` while `job` owns it.
    state: Option<S>,
    job: Option<oneshot::Receiver<S>>,
    update_fn: fn(&mut S, &[u8]),
    /// The chunks that wait to be hashed.
    batch: Vec<Bytes>,
    batch_bytes: usize,
    max_batch_bytes: usize,
    max_inline_bytes: usize,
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
            max_inline_bytes: BATCH_BYTES,
            total_bytes: 0,
        }
    }

    /// Raises the batch size to 2 MiB, which means fewer thread switches but more memory per hasher. Use this only where the number of
    /// hashers does not grow with the number of clients.
    #[must_use]
    pub fn with_large_batches(self) -> Self {
        Self {
            max_batch_bytes: LARGE_BATCH_BYTES,
            max_inline_bytes: LARGE_BATCH_INLINE_BYTES,
            ..self
        }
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
        if let Some(state) =
            self.state.as_mut().filter(|_| self.total_bytes <= self.max_inline_bytes)
        {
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
        let queue = match QUEUE.get() {
            Some(queue) => queue,
            None => Box::pin(QUEUE.get_or_try_init(start_threads)).await?,
        };
        let mut state = self.take_state().await?;
        let update_fn = self.update_fn;
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let (sender, receiver) = oneshot::channel();
        self.job = Some(receiver);
        let job = move || {
            for chunk in batch {
                update_fn(&mut state, &chunk);
            }
            drop(sender.send(state));
        };
        queue.send(Box::new(job)).map_err(|_| io::ErrorKind::Interrupted.into())
    }

    async fn take_state(&mut self) -> io::Result<S> {
        let Some(job) = &mut self.job else {
            return self.state.take().ok_or_else(|| io::ErrorKind::Interrupted.into());
        };
        let result = job.await;
        self.job = None;
        result.map_err(|_| io::ErrorKind::Interrupted.into())
    }
}

/// Starts one thread for each core. A thread takes the next batch without sleeping, so it keeps its core. Threads that are woken for each
/// batch tend to share the core of the thread that wakes them.
async fn start_threads() -> io::Result<mpsc::Sender<Job>> {
    let (queue, jobs) = mpsc::channel::<Job>();
    let jobs = Arc::new(Mutex::new(jobs));
    let start = move || {
        let jobs = jobs.clone();
        let jobs = std::iter::from_fn(move || jobs.lock().recv().ok());
        thread::Builder::new().name("sw-hash".to_owned()).spawn(|| jobs.for_each(|job| job()))
    };
    // A thread inherits the scheduling of its parent, and these must not compete like a network thread.
    let starting = spawn_blocking(move || {
        start()?;
        for _ in 1..thread::available_parallelism().map_or(1, usize::from) {
            // Fewer threads are only slower.
            drop(start());
        }
        Ok(queue)
    });
    starting.await?
}

#[cfg(test)]
mod tests {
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
