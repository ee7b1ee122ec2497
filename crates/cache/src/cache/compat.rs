//! Second forms of the API, under names that the design documents use.
//!
//! Programs written to these names keep working. The cache itself does not need them: [`RawDiskCache::open`] returns an
//! [`Object`], which does all of this and more.
use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{Buf, Bytes};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::net::sockopt::{self, Timeout};
use straightway_buffer::Reason;
use tokio::task::JoinHandle;

use crate::cache::RawDiskCache;
use crate::cache::send::{PART_BYTES, is_passing, send_part};
use crate::error::CacheError;
use crate::read::Object;
use crate::stats::ZeroCopyStats;
use crate::sys::socket::{Canceller, Waiter, is_blocking, send_slices};
use crate::zero_copy::ReadPath;

/// Bytes that are copied at a time where there is no mapping: the largest pooled buffer.
const COPY_BYTES: u64 = 64 * 1024;
/// Longest wait of one `sendfile` on a blocking socket that has less room than it seemed to have.
const SEND_TIMEOUT: Duration = Duration::from_millis(20);
/// The failed operation in errors.
const SENDING: &str = "sending an object";

impl RawDiskCache {
    /// The object's bytes as a slice of the mapping, pinned until the last clone of it is dropped. An object below
    /// [`mmap_threshold`](crate::ZeroCopyConfig::mmap_threshold), or any object where there is no mapping, is read into
    /// a buffer instead. So is a long body whose parts cannot be [mapped side by side](Object::bytes).
    ///
    /// The bytes are verified and in memory when they are returned. If the system drops their pages later, reading the slice gets what
    /// the disk has then.
    pub async fn lookup_zero_copy(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        let Some(object) = self.open(key).await? else { return Ok(None) };
        let manager = self.zero_copy();
        let mapped = object.len() >= manager.config().mmap_threshold as u64;
        let bytes = if mapped { object.bytes() } else { None };
        let Some(bytes) = bytes else {
            manager.count_skipped();
            return object.or_miss(object.read(0..object.len(), Reason::SmallRead).await);
        };
        // Verified whole before it is handed out, because no later step checks it.
        let prepared = object.prepare(0..object.len()).await;
        object.or_miss(prepared.map(|()| {
            manager.count_mapped(object.len());
            bytes
        }))
    }

    /// Sends the object's bytes to a socket; `None` when there is no such object. The socket may be blocking or not: it is
    /// written to on a thread that may block. Dropping the future ends the transfer. A blocking socket has a send timeout of
    /// 20 ms while a call sends to it, so for that long after the future is dropped too. On other systems than Linux, a send of
    /// up to 64 KiB to a blocking socket is finished first.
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
    let (waiter, caller) = Waiter::new().map_err(failed)?;
    let is_blocking = is_blocking(socket).map_err(failed)?;
    let transfer = Transfer {
        cache: cache.clone(),
        object: object.clone(),
        // A duplicate: the caller may close its descriptor whenever it likes.
        socket: socket.try_clone_to_owned().map_err(failed)?,
        waiter,
        way: way_of(cache),
        is_blocking,
    };
    let job = tokio::task::spawn_blocking(move || transfer.run());
    let mut running = Running { job, _caller: caller };
    (&mut running.job).await.map_err(|error| failed(io::Error::other(error)))?
}

/// How bytes reach a socket.
fn way_of(cache: &RawDiskCache) -> ReadPath {
    if !cache.engine().reads.tracks_pages() {
        return ReadPath::Pread;
    }
    let by_reference = cache.info().sendfile && cache.zero_copy().config().enable_sendfile;
    if by_reference { ReadPath::Sendfile } else { ReadPath::Mapped }
}

/// The caller's end of a transfer. Dropping it cancels the transfer.
struct Running {
    job: JoinHandle<Result<u64, CacheError>>,
    /// Dropping it wakes the thread.
    _caller: Canceller,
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
    waiter: Waiter,
    way: ReadPath,
    is_blocking: bool,
}

impl Transfer {
    fn run(self) -> Result<u64, CacheError> {
        let failed = |source| self.cache.io_error(SENDING, source);
        // After each read from the disk the loop begins anew, because the caller may have given up meanwhile.
        let (mut sent, mut copy, mut has_read) = (0, Bytes::new(), false);
        while sent < self.object.len() {
            if !self.waiter.wait_for_room(self.socket.as_fd()).map_err(failed)? {
                // Cancelled: this result is never read.
                return Err(CacheError::Closed);
            }
            let end = self.object.window_at(sent).end;
            let result = if self.way == ReadPath::Pread {
                if copy.is_empty() {
                    copy = self.object.read_blocking(&(sent..end.min(sent + COPY_BYTES)))?;
                    continue;
                }
                send_slices(self.socket.as_fd(), &[IoSlice::new(&copy)], false)
                    .inspect(|bytes| copy.advance(*bytes))
            } else {
                // After the wait, during which the system may have dropped the pages. Not twice in a row, or pages that are dropped at once
                // would never be sent.
                let next = sent..end.min(sent + PART_BYTES as u64);
                if !std::mem::take(&mut has_read) && !self.object.is_ready(next.clone()) {
                    self.object.prepare_blocking(&next)?;
                    has_read = true;
                    continue;
                }
                self.send_mapped(&self.object.slice(next).ok_or(CacheError::Closed)?)
            };
            match result {
                Ok(bytes) => sent += bytes as u64,
                Err(error) if is_passing(&error) => {}
                Err(error) => return Err(failed(error)),
            }
        }
        if self.way != ReadPath::Pread {
            self.cache.record(self.way, sent);
        }
        Ok(sent)
    }

    /// Sends some of the bytes, without waiting long for the socket.
    fn send_mapped(&self, bytes: &[u8]) -> io::Result<usize> {
        let (socket, by_reference) = (self.socket.as_fd(), self.way == ReadPath::Sendfile);
        // Not `try_send`: this thread may wait for the disk, so its waits are not counted.
        let send = |bytes: &[u8]| {
            let slices = [IoSlice::new(bytes)];
            let next = self.cache.first_mapped(&slices).ok_or(io::ErrorKind::InvalidInput)?;
            send_part(&self.cache.engine().reads, socket, &slices, next, by_reference)
        };
        if !(by_reference && self.is_blocking) {
            return send(bytes);
        }
        // `sendfile` has no flag for "do not wait". A writable socket has a third of its buffer free, unless an option such as
        // `TCP_NOTSENT_LOWAT` limits it further. The timeout is for that case.
        let room = (sockopt::socket_send_buffer_size(socket)? / 4).max(1);
        let timeout = sockopt::socket_timeout(socket, Timeout::Send)?;
        sockopt::set_socket_timeout(socket, Timeout::Send, Some(SEND_TIMEOUT))?;
        let sent = send(&bytes[..bytes.len().min(room)]);
        sockopt::set_socket_timeout(socket, Timeout::Send, timeout)?;
        sent
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    use straightway_buffer::Reason;
    use straightway_testing::{flip_on_disk, random_bytes};

    use super::*;

    async fn send(cache: &RawDiskCache) -> (Result<Option<u64>, CacheError>, Vec<u8>) {
        let (mut reader, writer) = UnixStream::pair().expect("two sockets");
        let received = std::thread::spawn(move || {
            let mut bytes = Vec::new();
            reader.read_to_end(&mut bytes).map(|_| bytes)
        });
        let sent = cache.sendfile_to_socket("k", writer).await;
        (sent, received.join().expect("ended").expect("read"))
    }

    #[tokio::test]
    async fn without_a_page_map_every_body_is_copied_and_later_damage_is_found() {
        crate::sys::page_map::IS_MISSING.set(true);
        for len in [300, 100_000, 1_500_000] {
            let dir = tempfile::tempdir().expect("a folder");
            let (path, body) = (dir.path().join("cache"), random_bytes(1, len));
            let opened =
                crate::open::open(RawDiskCache::builder(&path).size(16 << 20), |file| file);
            let cache = RawDiskCache::start(opened.expect("opens")).expect("starts");
            cache.store("k", body.clone().into()).await.expect("stored");
            let object = cache.open("k").await.expect("looked up").expect("found");
            let last = object.len() - 1..object.len();
            object.prepare(last.clone()).await.expect("sound");
            assert!(!object.is_ready(last.clone()), "{len}");
            assert!((0..200).all(|_| object.way_to_send(object.len(), false) == ReadPath::Pread));
            assert!(send(&cache).await.1 == body, "{len}");
            let stats = cache.zero_copy_stats().await;
            assert_eq!((stats.bytes_copied, stats.bytes_served), (object.len(), object.len()));

            let place = cache.locate(&object.slice(last.clone()).expect("mapped"));
            let _writer = flip_on_disk(&path, place.expect("in the file").offset);
            let (sent, received) = send(&cache).await;
            assert!(matches!(sent, Err(CacheError::Corrupt { .. })), "{len} {sent:?}");
            assert!(received.len() < len && body.starts_with(&received), "{len}");
            let read = object.read(last, Reason::SmallRead).await;
            assert!(matches!(read, Err(CacheError::Corrupt { .. })), "{len} {read:?}");
        }
    }
}
