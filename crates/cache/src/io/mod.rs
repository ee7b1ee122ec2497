//! Reads and writes of the device that do not block the calling thread.
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use straightway_buffer::PooledBuffer;
use tokio::sync::oneshot;

pub(crate) mod pool;
pub(crate) mod probe;
pub(crate) mod reactor;
pub(crate) mod stall;
pub(crate) mod standard;
pub(crate) mod uring;

/// Which I/O backend to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IoMode {
    /// io_uring where the kernel has it, else the standard backend.
    #[default]
    Auto,
    /// `pread`/`pwrite` on a bounded pool of threads, with mapping, `sendfile` and O_DIRECT.
    Standard,
    /// io_uring, or an error where the kernel refuses it.
    IoUring,
    /// Nothing but positioned reads and writes: no mapping, no `sendfile`, no O_DIRECT.
    Portable,
}

/// An asynchronous disk I/O backend. Each operation owns its buffers until it completes, even if the caller stops waiting.
pub(crate) trait IoEngine: Send + Sync + 'static {
    /// The backend's name, as `--io` spells it.
    fn name(&self) -> &'static str;

    /// Writes the buffers consecutively. Each buffer's address and length must be a multiple of 4096. The `guard` is dropped when the write
    /// completes, even if the caller stops waiting.
    fn write(&self, buffers: Vec<Bytes>, offset: u64, guard: IoGuard) -> Completion<()>;

    /// Fills a buffer with exactly `len` bytes.
    fn read(&self, buffer: PooledBuffer, offset: u64, len: usize) -> Completion<PooledBuffer>;
}

/// A guard that is kept alive until an I/O operation completes.
pub(crate) type IoGuard = Arc<dyn Send + Sync>;

/// A future for the result of an I/O operation. Dropping it does not cancel the operation.
#[derive(Debug)]
pub(crate) struct Completion<T>(oneshot::Receiver<io::Result<T>>);

/// Sends the result of an I/O operation to its [`Completion`] future.
pub(crate) type CompletionSender<T> = oneshot::Sender<io::Result<T>>;

impl<T> Completion<T> {
    pub(crate) fn pair() -> (CompletionSender<T>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(receiver))
    }
}

impl<T> Future for Completion<T> {
    type Output = io::Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let stopped_error =
            || Err(io::Error::new(io::ErrorKind::BrokenPipe, "the I/O backend has stopped"));
        Pin::new(&mut self.0)
            .poll(context)
            .map(|outcome| outcome.unwrap_or_else(|_| stopped_error()))
    }
}
