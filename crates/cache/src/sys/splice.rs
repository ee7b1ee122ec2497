//! Sends RAM cache pages to a socket without copying. `vmsplice` puts them into a pipe, and `splice` moves them to the socket.
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::pipe::{self, IoSliceRaw, PipeFlags, SpliceFlags};

use super::arena::Arena;

/// The largest pipe that Linux allows by default, in bytes.
const MOST_PIPE_BYTES: usize = 1 << 20;
/// The smallest useful pipe, in bytes. With a smaller pipe, the system calls cost more than a copy.
const LEAST_PIPE_BYTES: usize = 128 << 10;
/// Maximum total capacity of all splice pipes: half of Linux's default limit for an unprivileged user.
const ALL_PIPES_BYTES: usize = 32 << 20;
/// Limit on the slices that one call sends.
const MOST_SLICES: usize = 16;

/// A pipe for splicing memory to sockets. It is empty between calls, so a thread needs only one pipe for all its sockets.
#[derive(Debug)]
pub(crate) struct SplicePipe {
    reader: OwnedFd,
    writer: OwnedFd,
    /// `/dev/null`, into which the pipe is drained if the socket does not accept all bytes.
    null: File,
}

impl SplicePipe {
    pub(crate) fn new() -> io::Result<Self> {
        let (reader, writer) = pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        Ok(Self { reader, writer, null: File::options().write(true).open("/dev/null")? })
    }

    /// Grows the pipe to a per-core share of [`ALL_PIPES_BYTES`]. Fails if the pipe cannot reach [`LEAST_PIPE_BYTES`].
    pub(crate) fn enlarged(self) -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let share = ALL_PIPES_BYTES / cores.next_power_of_two();
        pipe::fcntl_setpipe_size(&self.writer, share.clamp(LEAST_PIPE_BYTES, MOST_PIPE_BYTES))
            .or_else(|_| pipe::fcntl_setpipe_size(&self.writer, LEAST_PIPE_BYTES))?;
        Ok(self)
    }

    /// Sends `slices` to `socket` without copying, stopping at the first slice outside `arena`. Does not wait if the socket is
    /// non-blocking.
    ///
    /// Returns the number of bytes sent, and the pipe for reuse if it could be emptied. Returns `None` if `vmsplice` accepted nothing, in
    /// which case the caller must fall back to a copying write.
    pub(crate) fn send(
        self,
        arena: &Arena,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
    ) -> Option<(io::Result<usize>, Option<Self>)> {
        let framed = slices.iter().take(MOST_SLICES).take_while(|slice| arena.note_spliced(slice));
        let mut raw = [const { &[] as &[u8] }; MOST_SLICES];
        let count = raw.iter_mut().zip(framed).map(|(raw, slice)| *raw = slice).count();
        let offered: usize = raw.iter().map(|slice| slice.len()).sum();
        let raw = raw.map(IoSliceRaw::from_slice);
        // SAFETY: vmsplice(2): with the writing end of a pipe, the memory is only read. The system may do that after the call, and
        // these frames get new pages before they are written again, because they are marked as spliced.
        let piped = unsafe { pipe::vmsplice(&self.writer, &raw[..count], SpliceFlags::NONBLOCK) };
        let piped = piped.ok().filter(|piped| *piped > 0)?;
        let more = if piped < offered { SpliceFlags::MORE } else { SpliceFlags::empty() };
        let sent = self.move_to(socket, piped, more);
        let left = piped - sent.as_ref().unwrap_or(&0);
        let is_empty = left == 0
            || self.move_to(self.null.as_fd(), left, SpliceFlags::empty()).ok() == Some(left);
        Some((sent, is_empty.then_some(self)))
    }

    fn move_to(&self, target: BorrowedFd<'_>, len: usize, flags: SpliceFlags) -> io::Result<usize> {
        Ok(pipe::splice(&self.reader, None, target, None, len, flags | SpliceFlags::NONBLOCK)?)
    }
}
