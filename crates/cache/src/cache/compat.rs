//! Second forms of the API, under names that the design documents use.
//!
//! Programs written to these names keep working. The cache itself does not need them: [`RawDiskCache::open`] returns an
//! [`Object`], which does all of this and more.
use std::io::{self, IoSlice, PipeReader, PipeWriter};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::OFlags;
use straightway_buffer::Reason;
use tokio::task::JoinHandle;

use crate::cache::RawDiskCache;
use crate::cache::send::{is_passing, send_part, send_slices};
use crate::error::CacheError;
use crate::read::Object;
use crate::stats::ZeroCopyStats;
use crate::zero_copy::ReadPath;

/// Bytes that are copied at a time where there is no mapping: the largest pooled buffer.
const COPY_BYTES: u64 = 64 * 1024;
/// The failed operation in errors.
const SENDING: &str = "sending an object";

impl RawDiskCache {
    /// The object's bytes as a slice of the mapping, pinned until the last clone of it is dropped. An object below
    /// [`mmap_threshold`](crate::ZeroCopyConfig::mmap_threshold), or any object where there is no mapping, is read into
    /// a buffer instead.
    pub async fn lookup_zero_copy(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        let Some(object) = self.open(key).await? else { return Ok(None) };
        let manager = self.zero_copy();
        let mapped = object.len() >= manager.config().mmap_threshold as u64;
        let bytes = if mapped { object.bytes() } else { None };
        let Some(bytes) = bytes else {
            manager.count_skipped();
            return object.read(0..object.len(), Reason::SmallRead).await.map(Some);
        };
        // Verified whole before it is handed out, because no later step checks it.
        object.verify().await?;
        manager.count_mapped(object.len());
        Ok(Some(bytes))
    }

    /// Sends the object's bytes to a socket; `None` when there is no such object. Waits while a non-blocking socket is
    /// full; a blocking one is written to on a thread that may block.
    pub async fn sendfile_to_socket(
        &self,
        key: &str,
        socket: impl AsFd,
    ) -> Result<Option<u64>, CacheError> {
        match self.open(key).await? {
            Some(object) => send_object(self, &object, socket.as_fd()).await.map(Some),
            None => Ok(None),
        }
    }

    /// Counters of the zero-copy paths.
    #[expect(clippy::unused_async, reason = "the published signature is async")]
    pub async fn zero_copy_stats(&self) -> ZeroCopyStats {
        self.zero_copy_stats_now()
    }

    /// Whether objects can be served from the mapping here.
    pub fn is_zero_copy_available(&self) -> bool {
        self.info().mapped
    }
}

/// Sends the body, window by window, each verified first, on a thread that may block. Dropping the future wakes
/// and ends the thread; a disk read under way is finished first (at most 1 MiB).
async fn send_object(
    cache: &RawDiskCache,
    object: &Object,
    socket: BorrowedFd<'_>,
) -> Result<u64, CacheError> {
    let failed = |source| cache.io_error(SENDING, source);
    let (cancelled, caller) = io::pipe().map_err(failed)?;
    let way = way_to(cache, socket).map_err(failed)?;
    let transfer = Transfer {
        cache: cache.clone(),
        object: object.clone(),
        // A duplicate: the caller may close its descriptor whenever it likes.
        socket: socket.try_clone_to_owned().map_err(failed)?,
        cancelled,
        way,
    };
    let job = tokio::task::spawn_blocking(move || transfer.run());
    let mut running = Running { job, _caller: caller };
    (&mut running.job).await.map_err(|error| failed(io::Error::other(error)))?
}

/// How bytes reach this socket.
fn way_to(cache: &RawDiskCache, socket: BorrowedFd<'_>) -> io::Result<ReadPath> {
    if !cache.info().mapped {
        return Ok(ReadPath::Pread);
    }
    // `sendfile` has no flag for "do not wait", so a call on a blocking socket could not be cancelled.
    let waits = !rustix::fs::fcntl_getfl(socket)?.contains(OFlags::NONBLOCK);
    let by_reference = cache.info().sendfile && cache.zero_copy().config().enable_sendfile;
    Ok(if by_reference && !waits { ReadPath::Sendfile } else { ReadPath::Mapped })
}

/// The caller's end of a transfer. Dropping it cancels the transfer.
struct Running {
    job: JoinHandle<Result<u64, CacheError>>,
    /// Closing it wakes the thread.
    _caller: PipeWriter,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Has an effect only while the transfer waits for a free thread.
        self.job.abort();
    }
}

/// The thread's end of a transfer.
struct Transfer {
    cache: RawDiskCache,
    object: Object,
    socket: OwnedFd,
    /// Reports a hang-up when the caller has dropped its end.
    cancelled: PipeReader,
    way: ReadPath,
}

impl Transfer {
    fn run(self) -> Result<u64, CacheError> {
        let len = self.object.len();
        let mut sent = 0;
        while sent < len {
            let mut window = self.object.window_at(sent);
            if self.way == ReadPath::Pread {
                window.end = window.end.min(sent + COPY_BYTES);
            }
            sent = window.end;
            let bytes = if self.way == ReadPath::Pread {
                self.object.read_blocking(&window)?
            } else {
                self.object.prepare_blocking(&window)?;
                self.object.slice(window).ok_or(CacheError::Closed)?
            };
            if !self.send(&bytes).map_err(|source| self.cache.io_error(SENDING, source))? {
                // Cancelled: this result is never read.
                return Err(CacheError::Closed);
            }
        }
        if self.way != ReadPath::Pread {
            self.cache.record(self.way, sent);
        }
        Ok(sent)
    }

    /// Sends all bytes; `false`: the transfer was cancelled before the end.
    fn send(&self, bytes: &[u8]) -> io::Result<bool> {
        let mut rest = bytes;
        while !rest.is_empty() {
            if !self.wait_for_room()? {
                return Ok(false);
            }
            let slices = [IoSlice::new(rest)];
            let sent = match self.cache.first_mapped(&slices) {
                // Not `try_send`: this thread may wait for the disk, so its waits are not counted.
                Some((index, part)) => {
                    let by_reference = self.way == ReadPath::Sendfile;
                    let socket = self.socket.as_fd();
                    send_part(
                        &self.cache.engine().reads,
                        socket,
                        &slices,
                        (index, part),
                        by_reference,
                    )
                }
                None => send_slices(self.socket.as_fd(), &slices, false),
            };
            match sent {
                Ok(sent) => rest = rest.get(sent..).unwrap_or_default(),
                Err(error) if is_passing(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Waits until the socket takes bytes; `false`: the transfer was cancelled.
    fn wait_for_room(&self) -> io::Result<bool> {
        let mut ends = [
            PollFd::new(&self.socket, PollFlags::OUT),
            PollFd::new(&self.cancelled, PollFlags::empty()),
        ];
        match poll(&mut ends, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(ends[1].revents().is_empty()),
            Err(error) => Err(error.into()),
        }
    }
}
