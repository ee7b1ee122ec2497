//! Zero-copy sends from the in-memory body cache with `vmsplice`, if a startup test shows that this is safe.
use std::cell::Cell;
use std::io::{self, IoSlice, Read as _};
use std::ops::Range;
use std::time::{Duration, Instant};

use rustix::fd::{AsFd as _, BorrowedFd};

use super::FrameCache;
use crate::io::probe::socket_pair;
use crate::sys::arena::Arena;
use crate::sys::splice::SplicePipe;

const PROBE_BYTES: usize = 16 * 1024;
/// How long a thread falls back to copying after it has failed to create a pipe for `vmsplice`.
const PIPE_RETRY_DELAY: Duration = Duration::from_secs(1);

thread_local! {
    static PIPE: Cell<Option<SplicePipe>> = const { Cell::new(None) };
    static REFUSED: Cell<Option<Instant>> = const { Cell::new(None) };
}

impl FrameCache {
    /// Returns the index range of the first consecutive `slices` that point into this cache. Returns `None` if there are no such slices, or
    /// zero-copy sends are unsafe.
    pub(crate) fn first_spliceable_run(&self, slices: &[IoSlice<'_>]) -> Option<Range<usize>> {
        let arena = self.arena().filter(|_| self.is_splice_safe())?;
        let start = slices.iter().position(|slice| arena.contains(slice))?;
        let count = slices[start..].iter().take_while(|slice| arena.contains(slice)).count();
        Some(start..start + count)
    }

    /// Sends the slices found by [`Self::first_spliceable_run`] with `vmsplice`; may send less. Returns `None` if no pipe is available, in
    /// which case the caller must copy them.
    pub(crate) fn splice(
        &self,
        socket: BorrowedFd<'_>,
        run: &[IoSlice<'_>],
    ) -> Option<io::Result<usize>> {
        splice(self.arena()?, socket, run)
    }

    /// Whether this thread can send cached bytes zero-copy, with `vmsplice`.
    pub(crate) fn can_splice(&self) -> bool {
        self.is_splice_safe() && has_pipe()
    }

    /// Whether `vmsplice` is safe, meaning that bytes queued on a socket do not change when their memory is reused. Otherwise a client
    /// could receive another object's data. Tested on the first call.
    pub(crate) fn is_splice_safe(&self) -> bool {
        *self.is_splice_safe.get_or_init(|| {
            let outcome = probe_splice_safety();
            if !matches!(outcome, Ok(true)) {
                tracing::info!(
                    ?outcome,
                    "vmsplice cannot be used here, so any frames are copied into sockets"
                );
            }
            outcome.unwrap_or(false)
        })
    }
}

fn has_pipe() -> bool {
    take_pipe().map(|pipe| PIPE.set(Some(pipe))).is_some()
}

fn take_pipe() -> Option<SplicePipe> {
    PIPE.take().or_else(|| {
        if REFUSED.get().is_some_and(|failed_at| failed_at.elapsed() < PIPE_RETRY_DELAY) {
            return None;
        }
        let record_failure = |error: &io::Error| {
            if REFUSED.replace(Some(Instant::now())).is_none() {
                tracing::info!(%error, "a thread gets no large pipe, so it copies frames into sockets; check fs.pipe-user-pages-soft");
            }
        };
        SplicePipe::new().and_then(SplicePipe::enlarged).inspect_err(record_failure).ok()
    })
}

fn splice(arena: &Arena, socket: BorrowedFd<'_>, run: &[IoSlice<'_>]) -> Option<io::Result<usize>> {
    let (sent, pipe) = take_pipe()?.send(arena, socket, run)?;
    PIPE.set(pipe);
    Some(sent)
}

/// Tests `vmsplice`: queues a frame on a socket, reuses the frame for other data, and then reads the socket. Returns `true` if the original
/// bytes arrive.
fn probe_splice_safety() -> io::Result<bool> {
    let arena = Arena::new(1)?;
    let (sender, mut receiver) = socket_pair()?;
    let fill_frame = |byte| {
        let mut space = arena.take(1)?.cut(PROBE_BYTES)?;
        space.unfilled().fill(byte);
        space.advance(PROBE_BYTES);
        Some(space.filled())
    };
    let old_bytes = fill_frame(0xa5).ok_or(io::ErrorKind::OutOfMemory)?;
    let spliced =
        SplicePipe::new()?.send(&arena, sender.as_fd(), &[IoSlice::new(old_bytes.as_ref())]);
    let mut received = vec![0; spliced.ok_or(io::ErrorKind::Unsupported)?.0?];
    drop(old_bytes);
    let _new_bytes = fill_frame(0x5a).ok_or(io::ErrorKind::OutOfMemory)?;
    receiver.read_exact(&mut received)?;
    Ok(!received.is_empty() && received.iter().all(|byte| *byte == 0xa5))
}
