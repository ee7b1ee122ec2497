//! The io_uring itself: submission and completion queues, and the addresses that the kernel is given.
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use io_uring::{IoUring, Probe, opcode, squeue, types};
use straightway_buffer::PooledBuffer;

/// The buffer for all rings' reads of their eventfds, whose values are not needed. It is static, because the kernel may still write to it
/// after a ring is closed.
static WAKE_COUNT: AtomicU64 = AtomicU64::new(0);

/// An io_uring instance.
pub(crate) struct Ring {
    uring: IoUring,
}

/// A read or write, with the memory that it works on.
pub(crate) struct Operation {
    memory: Memory,
    /// The I/O vectors, rebuilt for every submission. The kernel reads them until the completion.
    vectors: Vec<libc::iovec>,
    offset: u64,
    done: usize,
    total: usize,
}

enum Memory {
    Read(PooledBuffer),
    Write(Vec<Bytes>),
}

// SAFETY: the vectors point into the buffers that the operation owns (heap memory that does not move with it), and are
// only read by the kernel.
unsafe impl Send for Operation {}

/// The descriptors of a cache file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Descriptors {
    read: RawFd,
    write: RawFd,
}

impl Descriptors {
    pub(crate) fn of(read: &File, write: &File) -> Self {
        Self { read: read.as_raw_fd(), write: write.as_raw_fd() }
    }
}

/// An eventfd that wakes the thread waiting for io_uring completions.
pub(crate) struct EventFd(OwnedFd);

impl EventFd {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC)?))
    }

    pub(crate) fn signal(&self) {
        // Ignore errors. The write fails only if the eventfd's counter is at its maximum, and then the waiting thread has already been
        // woken.
        let _full = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }
}

impl Operation {
    pub(crate) fn write(buffers: Vec<Bytes>, offset: u64) -> Self {
        let total = buffers.iter().map(Bytes::len).sum();
        Self { memory: Memory::Write(buffers), vectors: Vec::new(), offset, done: 0, total }
    }

    pub(crate) fn read(mut buffer: PooledBuffer, offset: u64, len: usize) -> io::Result<Self> {
        buffer.set_len(len).map_err(io::Error::other)?;
        Ok(Self { memory: Memory::Read(buffer), vectors: Vec::new(), offset, done: 0, total: len })
    }

    fn writes(&self) -> bool {
        matches!(self.memory, Memory::Write(_))
    }

    /// Records the result of an io_uring completion. Returns `true` if all bytes are transferred, and `false` if the rest must be
    /// resubmitted.
    pub(crate) fn advance(&mut self, result: i32) -> io::Result<bool> {
        match usize::try_from(result) {
            Ok(0) if self.done < self.total => Err(if self.writes() {
                io::ErrorKind::WriteZero
            } else {
                io::ErrorKind::UnexpectedEof
            }
            .into()),
            Ok(step) => {
                self.done += step;
                Ok(self.done >= self.total)
            }
            Err(_) if result == -libc::EINTR || result == -libc::EAGAIN => Ok(false),
            Err(_) => Err(io::Error::from_raw_os_error(-result)),
        }
    }

    /// Returns the destination buffer if this operation is a read, or `None` for a write.
    pub(crate) fn into_buffer(self) -> Option<PooledBuffer> {
        match self.memory {
            Memory::Read(buffer) => Some(buffer),
            Memory::Write(_) => None,
        }
    }

    /// Rebuilds the I/O vectors to cover the bytes not transferred yet.
    fn aim(&mut self) {
        let mut skip = self.done;
        self.vectors.clear();
        let mut add = |start: *mut u8, len: usize| {
            let from = skip.min(len);
            skip -= from;
            if from < len {
                let iov_base = start.wrapping_add(from).cast();
                self.vectors.push(libc::iovec { iov_base, iov_len: len - from });
            }
        };
        match &mut self.memory {
            Memory::Read(buffer) => add(buffer.as_mut_ptr(), buffer.len()),
            Memory::Write(buffers) => {
                for buffer in buffers {
                    // The cast to a mutable pointer is harmless, because `writev` only reads through it.
                    add(buffer.as_ptr().cast_mut(), buffer.len());
                }
            }
        }
    }
}

impl Ring {
    pub(crate) fn new(depth: u32) -> io::Result<Self> {
        Ok(Self { uring: IoUring::new(depth)? })
    }

    /// Fails if the kernel does not support all io_uring operations that this backend uses.
    pub(crate) fn probe(&mut self) -> io::Result<()> {
        let mut probe = Probe::new();
        self.uring.submitter().register_probe(&mut probe)?;
        let known = [opcode::Readv::CODE, opcode::Writev::CODE, opcode::Read::CODE]
            .iter()
            .all(|code| probe.is_supported(*code));
        if known { Ok(()) } else { Err(io::ErrorKind::Unsupported.into()) }
    }

    /// Adds `operation` to the submission queue. The caller must keep the operation alive, and its buffers in place, until it completes.
    pub(crate) fn push(
        &mut self,
        files: Descriptors,
        operation: &mut Operation,
        id: u64,
    ) -> io::Result<()> {
        operation.aim();
        let offset = operation.offset + operation.done as u64;
        let count = u32::try_from(operation.vectors.len()).map_err(io::Error::other)?;
        let vectors = operation.vectors.as_ptr();
        let entry = if operation.writes() {
            opcode::Writev::new(types::Fd(files.write), vectors, count).offset(offset).build()
        } else {
            opcode::Readv::new(types::Fd(files.read), vectors, count).offset(offset).build()
        };
        self.submit(&entry.user_data(id))
    }

    /// Queues a read of `eventfd`, so that signalling the eventfd produces a completion with `id` and ends [`Self::wait`].
    pub(crate) fn read_wake(&mut self, eventfd: &EventFd, id: u64) -> io::Result<()> {
        let entry =
            opcode::Read::new(types::Fd(eventfd.0.as_raw_fd()), WAKE_COUNT.as_ptr().cast(), 8)
                .build()
                .user_data(id);
        self.submit(&entry)
    }

    /// Submits what was pushed and waits for at least one completion.
    pub(crate) fn wait(&mut self) -> io::Result<()> {
        match self.uring.submit_and_wait(1) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            other => other.map(|_| ()),
        }
    }

    /// Pops the next completion, and returns the `id` that the operation was submitted with and its result code.
    pub(crate) fn completed(&mut self) -> Option<(u64, i32)> {
        let entry = self.uring.completion().next()?;
        Some((entry.user_data(), entry.result()))
    }

    fn submit(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        // SAFETY: io_uring(7): buffers "must remain valid until the operation completes". The operation's memory is
        // owned by the engine's table until `completed` names its number; `WAKE_COUNT` is static, and only the kernel accesses it.
        let pushed = unsafe { self.uring.submission().push(entry) };
        pushed
            .map_err(|_| io::Error::new(io::ErrorKind::WouldBlock, "the submission queue is full"))
    }
}
