//! Sends parts of the cache file to sockets.
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};

use crate::cache::RawDiskCache;
use crate::error::CacheError;
use crate::io::stall;
use crate::read::Object;
use crate::read::ReadContext;
use crate::sys::socket::send_slices;
use crate::zero_copy::{FileRange, ReadPath, ZeroCopyManager};

/// The default limit on the bytes of the cache file that one system call sends. Callers check beforehand that this range is in the page
/// cache, so that the call does not wait for the disk.
pub(crate) const SEND_BYTES: usize = 256 * 1024;
/// Maximum length of one `sendfile` call. It is enough for a whole part (one stored piece of a large body). Under memory pressure, the
/// smaller [`SEND_BYTES`] applies instead. Otherwise the kernel might evict verified pages during a long call, reread them from disk, and
/// send them unverified.
const MAX_SENDFILE_BYTES: usize = 2 << 20;
/// Maximum number of slices in a vectored write that includes memory-mapped bytes.
const MAX_IO_SLICES: usize = 16;

/// The outcome of [`RawDiskCache::send_verified`].
#[doc(hidden)]
pub enum SendOutcome {
    /// This many bytes were sent.
    Sent(usize),
    /// Nothing was sent yet, because the next bytes must first be read from the disk or verified. A blocking thread does that and sends
    /// them; the future returns the number of bytes sent.
    FromDisk(Pin<Box<dyn Future<Output = io::Result<usize>> + Send>>),
}

impl std::fmt::Debug for SendOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Sent(bytes) => f.debug_tuple("Sent").field(bytes).finish(),
            Self::FromDisk(_) => f.write_str("FromDisk"),
        }
    }
}

impl RawDiskCache {
    /// Sends `slices` in order, without waiting for the socket or the disk. The write may be short. Pages of the memory-mapped cache file
    /// are sent only after their checksums are verified. Verification needs the object that owns the pages, which must be `object` or have
    /// been registered by [`Object::register_as_owner`].
    ///
    /// If `read_path` is [`ReadPath::Sendfile`], bytes in the in-memory body cache are sent zero-copy too. If `read_path` is
    /// [`ReadPath::Pread`], this method chooses: it sends long runs of cached bytes zero-copy, and records them in the statistics.
    ///
    /// # Errors
    /// As for [`Self::try_send`].
    #[doc(hidden)]
    pub fn send_verified(
        &self,
        object: Option<&Object>,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        read_path: ReadPath,
    ) -> io::Result<SendOutcome> {
        let first_mapped = self.first_mapped_within(slices, MAX_SENDFILE_BYTES);
        if self.engine().disk.frames().is_enabled()
            && let Some(send_result) = self.send_from_frames(
                socket,
                &slices[..first_mapped.map_or(slices.len(), |(index, _)| index)],
                read_path,
            )
        {
            return send_result.map(SendOutcome::Sent);
        }
        let Some((index, mapped_range)) = first_mapped else {
            return send_slices(socket, slices, false).map(SendOutcome::Sent);
        };
        let reads = &self.engine().reads;
        let records_stats =
            read_path == ReadPath::Pread && reads.zero_copy.prefers_sendfile(mapped_range.len);
        let read_path = if records_stats { ReadPath::Sendfile } else { read_path };
        let range = if read_path == ReadPath::Sendfile && !reads.has_memory_pressure() {
            mapped_range
        } else {
            FileRange { len: mapped_range.len.min(SEND_BYTES as u64), ..mapped_range }
        };
        if !reads.joined_maps.resolve(range).is_some_and(|range| reads.may_send(range)) {
            let send_result = self.send_in_background(object.cloned(), socket, slices, read_path);
            return Ok(SendOutcome::FromDisk(Box::pin(send_result)));
        }
        let sent = self.send_detecting_disk_wait(socket, slices, (index, range), read_path)?;
        if records_stats {
            let prefix_len: usize = slices[..index].iter().map(|slice| slice.len()).sum();
            if sent > prefix_len {
                reads.zero_copy.record(read_path, (sent - prefix_len) as u64);
            }
        }
        Ok(SendOutcome::Sent(sent))
    }

    /// Finds the first run of `slices` that points into the in-memory body cache, and sends it without copying. Any preceding slices are
    /// sent first with an ordinary write. Returns `None`, with nothing sent, if the caller should copy instead.
    fn send_from_frames(
        &self,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        read_path: ReadPath,
    ) -> Option<io::Result<usize>> {
        let frames = self.engine().disk.frames();
        let zero_copy = self.zero_copy();
        let run = frames.first_spliceable_run(slices)?;
        let prefix = &slices[..run.start];
        let run = &slices[run];
        let total_len =
            |slices: &[IoSlice<'_>]| slices.iter().map(|slice| slice.len()).sum::<usize>();
        let records_stats =
            read_path == ReadPath::Pread && zero_copy.prefers_zero_copy(total_len(run) as u64);
        if read_path != ReadPath::Sendfile && !records_stats {
            return None;
        }
        let prefix_sent = match total_len(prefix) {
            0 => 0,
            prefix_len => match send_slices(socket, prefix, true) {
                Ok(sent) if sent == prefix_len => sent,
                result => return Some(result),
            },
        };
        match frames.splice(socket, run) {
            Some(Ok(sent)) => {
                if records_stats {
                    zero_copy.record(ReadPath::Sendfile, sent as u64);
                }
                Some(Ok(prefix_sent + sent))
            }
            // Report the bytes that were already sent instead of the failure. The next call will hit the same error.
            _ if prefix_sent > 0 => Some(Ok(prefix_sent)),
            failure => failure,
        }
    }

    /// Returns the range of the cache file that [`Self::try_send`] would send next from `slices`. Returns `None` if no slice is
    /// memory-mapped, in which case sending cannot wait for the disk.
    pub fn next_part(&self, slices: &[IoSlice<'_>]) -> Option<FileRange> {
        self.first_mapped(slices).map(|(_, range)| range)
    }

    /// Sends `slices` to `socket` without waiting, and returns the number of bytes sent, which may be short. Slices of the memory-mapped
    /// cache file go through `sendfile` if `read_path` is [`ReadPath::Sendfile`] and `sendfile` is safe on this file. Otherwise the kernel
    /// copies them; they are never read in user space.
    ///
    /// If the range from [`Self::next_part`] is not in the page cache, this call waits for the disk and sends unverified bytes. So check
    /// [`Object::is_in_memory`] first. Outside Linux, the call may also wait on a blocking socket.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] when the socket is full, and the system's error when the connection is broken.
    pub fn try_send(
        &self,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        read_path: ReadPath,
    ) -> io::Result<usize> {
        let Some((index, range)) = self.first_mapped(slices) else {
            return send_slices(socket, slices, false);
        };
        self.send_detecting_disk_wait(socket, slices, (index, range), read_path)
    }

    /// Sends `slices` up to and including the first memory-mapped slice, whose index and file range are in `first_mapped`. The write may be
    /// short. If the send blocks on the disk, that is counted in the statistics.
    fn send_detecting_disk_wait(
        &self,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        first_mapped: (usize, FileRange),
        read_path: ReadPath,
    ) -> io::Result<usize> {
        let use_sendfile = read_path == ReadPath::Sendfile && self.info().sendfile;
        let send = || send_part(&self.engine().reads, socket, slices, first_mapped, use_sendfile);
        let (result, waited_for_disk) = stall::detect_disk_wait(send);
        if waited_for_disk {
            ZeroCopyManager::count_blocked_send();
        }
        result
    }

    /// Sends bytes of `object` that must first be read from the disk. Use it instead of [`Self::try_send`] when the range from
    /// [`Self::next_part`] is not in memory. One blocking thread reads, verifies and sends the range, so no other thread waits for the disk
    /// even if the kernel evicts the pages right after the read.
    ///
    /// The future returns the number of bytes sent, which is 0 if the range was read but the socket was full.
    pub fn send_from_disk(
        &self,
        object: &Object,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        read_path: ReadPath,
    ) -> impl Future<Output = io::Result<usize>> + Send + use<> {
        self.send_in_background(Some(object.clone()), socket, slices, read_path)
    }

    fn send_in_background(
        &self,
        object: Option<Object>,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        read_path: ReadPath,
    ) -> impl Future<Output = io::Result<usize>> + Send + use<> {
        let first_mapped = self.first_mapped(slices);
        let prefix = slices.iter().take(first_mapped.map_or(0, |(index, _)| index));
        let transfer = DiskSendJob {
            reads: self.engine().reads.clone(),
            object,
            range: first_mapped.map(|(_, range)| range),
            prefix: prefix.flat_map(|slice| slice.iter().copied()).collect(),
            // Duplicate the descriptor, because the caller may close the socket before the job has finished.
            socket: socket.try_clone_to_owned().ok(),
            use_sendfile: read_path == ReadPath::Sendfile && self.info().sendfile,
        };
        let job = self.engine().blocking_pool.run(move || transfer.run());
        async move { job.await.ok_or_else(|| io::Error::other(CacheError::Closed))? }
    }

    /// Sends part of the file to a socket without blocking; may send less than asked.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] when the socket is full, [`io::ErrorKind::UnexpectedEof`] when the file ends before
    /// the range does, [`io::ErrorKind::Unsupported`] where there is no `sendfile`.
    pub fn try_sendfile(&self, socket: BorrowedFd<'_>, range: FileRange) -> io::Result<usize> {
        sendfile(&self.engine().reads, socket, range)
    }

    /// Whether writers are waiting because readers have pinned all reusable disk space. In that state, objects that have been pinned for
    /// too long are [revoked](Object::is_revoked).
    #[doc(hidden)]
    pub fn is_short_of_space(&self) -> bool {
        self.engine().catalog.is_short_of_space()
    }

    /// Returns a verified copy of the bytes in `range`, a file range from [`Self::locate`]. The copy may cover only the start of the range.
    /// The range must belong to `object`, or to an object registered by [`Object::register_as_owner`]. Unlike mapped bytes, the copy does not prevent
    /// the disk space from being reused.
    #[doc(hidden)]
    pub fn copy_mapped(
        &self,
        object: Option<Object>,
        range: FileRange,
    ) -> impl Future<Output = Result<Bytes, CacheError>> + Send + use<> {
        let reads = self.engine().reads.clone();
        let job = self.engine().blocking_pool.run(move || {
            let file_range = reads.joined_maps.resolve(range).ok_or(CacheError::Closed)?;
            reads
                .owner_of(object.as_ref(), file_range)
                .ok_or(CacheError::Closed)?
                .copy_file_range(file_range)
        });
        async move { job.await.ok_or(CacheError::Closed)? }
    }

    /// Finds the first slice that points into the memory-mapped cache file. Returns its index and its file range, capped at [`SEND_BYTES`].
    fn first_mapped(&self, slices: &[IoSlice<'_>]) -> Option<(usize, FileRange)> {
        self.first_mapped_within(slices, SEND_BYTES)
    }

    fn first_mapped_within(
        &self,
        slices: &[IoSlice<'_>],
        max_bytes: usize,
    ) -> Option<(usize, FileRange)> {
        let mut indexed_slices = slices.iter().enumerate();
        let (index, range) =
            indexed_slices.find_map(|(index, slice)| Some((index, self.locate(slice)?)))?;
        // Stop at the end of the contiguous range, because a body that is stored in several parts may continue elsewhere in the file.
        let len = self
            .engine()
            .reads
            .joined_maps
            .resolve(range)
            .map_or(range.len, |file_range| file_range.len);
        Some((index, FileRange { len: len.min(max_bytes as u64), ..range }))
    }
}

/// Sends `slices[..index]`, followed by the first `part.len` bytes of `slices[index]`. May send less.
fn send_part(
    reads: &ReadContext,
    socket: BorrowedFd<'_>,
    slices: &[IoSlice<'_>],
    (index, part): (usize, FileRange),
    use_sendfile: bool,
) -> io::Result<usize> {
    let (prefix, rest) = slices.split_at(index);
    if use_sendfile {
        let prefix_len: usize = prefix.iter().map(|slice| slice.len()).sum();
        let sent = if prefix_len > 0 { send_slices(socket, prefix, true)? } else { 0 };
        if sent < prefix_len {
            return Ok(sent);
        }
        return match sendfile(reads, socket, part) {
            Ok(file_bytes) => Ok(sent + file_bytes),
            // Report the bytes that were sent; the next call meets the same error.
            Err(_) if sent > 0 => Ok(sent),
            Err(error) => Err(error),
        };
    }
    let mut io_slices = [IoSlice::new(&[]); MAX_IO_SLICES];
    let (Some(head), Some(mapped)) = (io_slices.get_mut(..=index), rest.first()) else {
        return send_slices(socket, prefix, true);
    };
    let len = usize::try_from(part.len).unwrap_or(SEND_BYTES);
    head[..index].copy_from_slice(prefix);
    head[index] = IoSlice::new(&mapped[..len]);
    send_slices(socket, head, false)
}

/// Sends a range of the cache file with `sendfile`.
fn sendfile(reads: &ReadContext, socket: BorrowedFd<'_>, range: FileRange) -> io::Result<usize> {
    let file = reads.device.file().ok_or(io::ErrorKind::Unsupported)?;
    let range = reads.joined_maps.resolve(range).ok_or(io::ErrorKind::InvalidInput)?;
    file.sendfile(socket, range)
}

/// A job for a blocking thread: reads a range of the cache file, verifies it and sends it to a socket.
struct DiskSendJob {
    reads: Arc<ReadContext>,
    /// The object expected to contain the file range. Its checksums are needed to verify the range.
    object: Option<Object>,
    range: Option<FileRange>,
    /// Bytes to send before the file range, such as response headers or a multipart boundary.
    prefix: Vec<u8>,
    /// A duplicate of the socket's descriptor. `None` if duplicating failed, in which case the file range is read but not sent.
    socket: Option<OwnedFd>,
    use_sendfile: bool,
}

impl DiskSendJob {
    fn run(self) -> io::Result<usize> {
        let Some(range) = self.range else { return Ok(0) };
        let reads = &self.reads;
        let file_range = reads.joined_maps.resolve(range).ok_or(io::ErrorKind::InvalidInput)?;
        let Some(owner) = reads.owner_of(self.object.as_ref(), file_range) else {
            return Err(io::Error::other("mapped bytes cannot be verified without their object"));
        };
        owner.page_in_blocking(file_range).map_err(io::Error::other)?;
        let len = usize::try_from(file_range.len).map_err(io::Error::other)?;
        let file = reads.disk.mapped_file().ok_or(io::ErrorKind::Unsupported)?;
        file.clear_accessed(file_range);
        let mapped = file.slice(file_range.offset, len);
        let (Some(mapped), Some(socket)) = (mapped, self.socket) else { return Ok(0) };
        let slices = [IoSlice::new(&self.prefix), IoSlice::new(mapped.as_ref())];
        match send_part(reads, socket.as_fd(), &slices, (1, file_range), self.use_sendfile) {
            Err(error) if is_transient(&error) => Ok(0),
            sent => sent,
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
