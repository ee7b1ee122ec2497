//! Sends an object, or a range of it, to a socket from the caller's task.
//!
//! No thread belongs to a transfer. The task sends by [`RawDiskCache::try_send`], the pool for blocking I/O reads and verifies, and the
//! [`Reactor`] reports room in the socket.
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::BorrowedFd;
use rustix::net::sockopt;
use straightway_buffer::Reason;

use crate::cache::RawDiskCache;
use crate::cache::send::SEND_BYTES;
use crate::error::CacheError;
use crate::io::reactor::Reactor;
use crate::read::Object;
use crate::sys::socket::{may_wait, with_least_timeout};
use crate::zero_copy::{ReadPath, ZeroCopyConfig};

/// Maximum number of bytes copied at a time when zero-copy is not possible. Equals the largest tier of the buffer pool.
const COPY_BYTES: u64 = 64 * 1024;
/// The minimum number of bytes that a writable socket is assumed to accept, however small its send buffer is.
const MIN_WRITABLE_BYTES: usize = 1024;
/// How long `sendfile` is avoided on blocking sockets after a call has blocked.
const SENDFILE_PAUSE: Duration = Duration::from_secs(1);
/// Estimates the cost of a copy into a socket that comes after the system call, from freeing pages and refilling the CPU caches.
const COPIED_BYTES_PER_NS: u64 = 5;
/// The operation name used in error messages.
pub(crate) const SEND_OPERATION: &str = "sending an object";

/// The state that the transfers of a cache share.
#[derive(Debug, Default)]
pub(super) struct TransferState {
    /// The thread that waits for sockets to become writable. Started the first time that a send would block.
    reactor: Mutex<Option<Arc<Reactor>>>,
    /// When a send on a blocking socket last had to wait. `sendfile` is avoided on blocking sockets for [`SENDFILE_PAUSE`] afterwards.
    last_wait: Mutex<Option<Instant>>,
}

impl TransferState {
    async fn writable(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let reactor = match &mut *self.reactor.lock() {
            Some(reactor) => reactor.clone(),
            empty_slot => empty_slot.insert(Arc::new(Reactor::start()?)).clone(),
        };
        reactor.writable(socket).await
    }

    /// Whether `sendfile` is currently avoided on blocking sockets, because a recent send blocked its thread. The pause applies to all
    /// blocking sockets, because the cause (such as the kernel's TCP memory limit) may affect thousands of them.
    fn is_sendfile_paused(&self) -> bool {
        self.last_wait.lock().is_some_and(|blocked_at| blocked_at.elapsed() < SENDFILE_PAUSE)
    }
}

/// The state of sending a range of one object's body to a socket.
pub(super) struct SocketTransfer<'a> {
    cache: &'a RawDiskCache,
    object: &'a Object,
    socket: BorrowedFd<'a>,
    way: ReadPath,
    /// The part of the range that is not sent yet.
    unsent: Range<u64>,
    sent: u64,
    /// A verified copy of the next bytes, or empty.
    copy: Bytes,
    /// The number of bytes sent by [`ReadPath::Sendfile`].
    sendfile_bytes: u64,
    /// The number of bytes sent by [`ReadPath::Mapped`].
    mapped_bytes: u64,
    /// The time spent in the calls that sent mapped bytes by either path.
    send_time: Duration,
}

impl<'a> SocketTransfer<'a> {
    /// Prepares a transfer of `range`, which must lie within the body.
    pub(super) fn new(
        cache: &'a RawDiskCache,
        object: &'a Object,
        range: Range<u64>,
        socket: BorrowedFd<'a>,
    ) -> Self {
        let config = object.zero_copy_config();
        let adaptive = config.adapts_whole_objects();
        // No body is too short, because copying it would only add a read to the write from the mapping.
        let config = ZeroCopyConfig { mmap_threshold: 0, adaptive, ..config };
        let way = cache.zero_copy().choose_with_config(config, range.end - range.start);
        Self {
            cache,
            object,
            socket,
            way,
            unsent: range,
            sent: 0,
            copy: Bytes::new(),
            sendfile_bytes: 0,
            mapped_bytes: 0,
            send_time: Duration::ZERO,
        }
    }

    /// Sends the range, and returns its length.
    pub(super) async fn run(mut self) -> Result<u64, CacheError> {
        let cache = self.cache;
        let send_error = |source| cache.io_error(SEND_OPERATION, source);
        while !self.unsent.is_empty() {
            match self.send_next().await? {
                Ok(bytes) => {
                    self.sent += bytes as u64;
                    self.unsent.start += bytes as u64;
                    if !self.unsent.is_empty() {
                        // Yield to other tasks. If the peer reads fast enough, no send blocks, and this loop would monopolize the thread.
                        tokio::task::yield_now().await;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    cache.0.transfers.writable(self.socket).await.map_err(send_error)?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(send_error(error)),
            }
        }
        self.record_stats();
        Ok(self.sent)
    }

    /// Sends the next piece of the body. The outer `Result` reports cache read errors, and the inner `Result` reports socket errors.
    async fn send_next(&mut self) -> Result<io::Result<usize>, CacheError> {
        if self.copy.is_empty() {
            if let Some(mapped) = self.verified_slice().await? {
                let started = Instant::now();
                return Ok(self
                    .send_mapped(&mapped)
                    .inspect(|_| self.send_time += started.elapsed()));
            }
            self.copy = self.object.read(self.next_range(COPY_BYTES), Reason::SmallRead).await?;
        }
        Ok(self.send(&self.copy, ReadPath::Pread).inspect(|bytes| self.copy.advance(*bytes)))
    }

    /// Returns the next bytes as a verified, memory-mapped slice. Send the slice before the next `await`. `None` means that the caller must
    /// copy the bytes instead. That happens if the kernel has already evicted the verified pages, or if this system cannot track such
    /// pages.
    async fn verified_slice(&self) -> Result<Option<Bytes>, CacheError> {
        if self.way == ReadPath::Pread {
            return Ok(None);
        }
        let range = self.next_range(SEND_BYTES as u64);
        if !self.object.is_ready(range.clone()) {
            self.object.prepare(range.clone()).await?;
            if !self.object.is_ready(range.clone()) {
                return Ok(None);
            }
        }
        Ok(self.object.slices().and_then(|slices| slices.slice(range)))
    }

    /// Returns the next body range to send. It has at most `max_bytes`, and stays within the current read window ([`Object::window_at`]).
    fn next_range(&self, max_bytes: u64) -> Range<u64> {
        let Range { start, end } = self.unsent;
        start..self.object.window_at(start).end.min(start + max_bytes).min(end)
    }

    fn send_mapped(&mut self, mapped: &[u8]) -> io::Result<usize> {
        let use_sendfile = self.way == ReadPath::Sendfile
            && !(self.cache.0.transfers.is_sendfile_paused() && may_wait(self.socket, true)?);
        if use_sendfile {
            self.send(mapped, ReadPath::Sendfile)
                .inspect(|sent| self.sendfile_bytes += *sent as u64)
        } else {
            self.send(mapped, ReadPath::Mapped).inspect(|sent| self.mapped_bytes += *sent as u64)
        }
    }

    /// Sends a prefix of `bytes` by the method `read_path`, and returns the number of bytes sent. Fails with [`io::ErrorKind::WouldBlock`]
    /// if the send buffer is full, even on a blocking socket.
    fn send(&self, bytes: &[u8], read_path: ReadPath) -> io::Result<usize> {
        let send = |bytes| self.cache.try_send(self.socket, &[IoSlice::new(bytes)], read_path);
        if !may_wait(self.socket, read_path == ReadPath::Sendfile)? {
            return send(bytes);
        }
        // The socket may block, so send only as much as should fit, with a minimal timeout. Setting `O_NONBLOCK` instead would also make
        // other threads' reads on this socket fail.
        let send_len = bytes.len().min(writable_bytes(self.socket)?);
        let sent = with_least_timeout(self.socket, || send(&bytes[..send_len]));
        let has_waited = match &sent {
            Ok(sent) => *sent < send_len,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        if has_waited {
            *self.cache.0.transfers.last_wait.lock() = Some(Instant::now());
        }
        sent
    }

    /// Adds the bytes sent by `sendfile` and from the memory mapping to the statistics. Copied bytes were already counted when they were
    /// read. If one path sent the whole range, also reports its cost to the adaptive mode.
    fn record_stats(&self) {
        let is_empty = self.sent == 0;
        for (read_path, bytes) in
            [(ReadPath::Sendfile, self.sendfile_bytes), (ReadPath::Mapped, self.mapped_bytes)]
        {
            if bytes > 0 || is_empty && read_path == self.way {
                self.cache.record(read_path, bytes);
            }
            if bytes > 0 && bytes == self.sent {
                let cost =
                    self.send_time + Duration::from_nanos(self.mapped_bytes / COPIED_BYTES_PER_NS);
                let cost_ns = u64::try_from(cost.as_nanos()).unwrap_or(u64::MAX);
                self.cache.zero_copy().observe(read_path, bytes, cost_ns);
            }
        }
    }
}

/// Estimates how many bytes `socket` accepts without blocking. Fails with [`io::ErrorKind::WouldBlock`] if its send buffer is full.
///
/// The estimate is a quarter of the buffer. A writable socket has at least a third free, unless `TCP_NOTSENT_LOWAT` or a lack of memory
/// limits it further.
fn writable_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    let buffer_bytes = sockopt::socket_send_buffer_size(socket)?;
    if poll(&mut [PollFd::new(&socket, PollFlags::OUT)], Some(&Timespec::default()))? == 0 {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    Ok((buffer_bytes / 4).max(MIN_WRITABLE_BYTES))
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixStream;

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
            let path = dir.path().join("cache");
            let body = random_bytes(1, len);
            let opened =
                crate::open::open(RawDiskCache::builder(&path).size(16 << 20), None, |file| file);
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
