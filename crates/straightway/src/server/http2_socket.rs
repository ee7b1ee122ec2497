//! The socket of an HTTP/2 connection, which gathers frames into large writes.
//!
//! h2 flushes after each DATA frame, and most clients limit frames to 16 KiB. To avoid many small writes, this socket ignores h2's flushes.
//! The connection's task flushes the buffer whenever h2 has nothing more to write.
use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::rt::{Read, ReadBufCursor, Write};
use parking_lot::Mutex;
use straightway_buffer::{Reason, count_copied};

use super::transport::COPY_STEP_BYTES;

/// The capacity of the write buffer: two body chunks plus their frame headers, rounded up to whole TLS records.
const MAX_BYTES: usize = 144 * 1024;

thread_local! {
    /// A write buffer that this thread's connections reuse. A connection holds on to a buffer only while it has unsent data.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A socket with a buffer that batches HTTP/2 frames into larger writes.
pub(super) struct GatheringSocket<S> {
    pub(super) socket: S,
    frames: Vec<u8>,
    /// Bytes of `frames` that were sent.
    sent_bytes: usize,
}

impl<S: Write + Unpin> GatheringSocket<S> {
    pub(super) fn new(socket: S) -> Self {
        Self { socket, frames: Vec::new(), sent_bytes: 0 }
    }

    /// Sends all frames, and flushes the socket.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent_bytes < self.frames.len() {
            match ready!(
                Pin::new(&mut self.socket).poll_write(cx, &self.frames[self.sent_bytes..])
            )? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.sent_bytes += sent,
            }
        }
        if self.frames.capacity() > 0 {
            count_copied(self.sent_bytes, Reason::Encrypt);
            self.sent_bytes = 0;
            self.frames.clear();
            SPARE.set(std::mem::take(&mut self.frames));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_gather(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.frames.len() == MAX_BYTES {
            ready!(self.poll_send(cx))?;
        }
        if self.frames.capacity() == 0 {
            self.frames = SPARE.take();
            self.frames.reserve_exact(MAX_BYTES);
        }
        let len_before = self.frames.len();
        for slice in slices {
            let copy_len = slice.len().min(MAX_BYTES - self.frames.len());
            for chunk in slice[..copy_len].chunks(COPY_STEP_BYTES) {
                self.frames.extend_from_slice(chunk);
            }
        }
        Poll::Ready(Ok(self.frames.len() - len_before))
    }
}

/// The I/O handle given to h2. The lock is uncontended, because only the connection's task takes it.
pub(super) struct Http2Socket<'a, S>(pub(super) &'a Mutex<GatheringSocket<S>>);

impl<S: Read + Unpin> Read for Http2Socket<'_, S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_read(cx, buffer)
    }
}

impl<S: Write + Unpin> Write for Http2Socket<'_, S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut gathering = self.0.lock();
        ready!(gathering.poll_flush(cx))?;
        Pin::new(&mut gathering.socket).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_gather(cx, slices)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use hyper_util::rt::TokioIo;
    use straightway_testing::random_bytes;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    const FRAME_BYTES: usize = 9 + 16_384;

    #[tokio::test]
    async fn frames_leave_together_when_the_task_flushes() {
        let (near, mut far) = duplex(1 << 20);
        let gathering = Mutex::new(GatheringSocket::new(TokioIo::new(near)));
        let mut socket = TokioIo::new(Http2Socket(&gathering));
        let frames = random_bytes(1, 8 * FRAME_BYTES);
        for frame in frames.chunks(FRAME_BYTES) {
            socket.write_all(frame).await.expect("gathered");
            socket.flush().await.expect("ignored");
        }
        assert!(gathering.lock().frames == frames, "nothing was sent yet");
        poll_fn(|cx| gathering.lock().poll_flush(cx)).await.expect("sent");
        assert_eq!(gathering.lock().frames.capacity(), 0, "an idle connection has no buffer");
        let mut got = vec![0; frames.len()];
        far.read_exact(&mut got).await.expect("all of them");
        assert!(got == frames);
    }

    #[tokio::test]
    async fn a_slow_client_binds_one_buffer_and_gets_all_before_the_end() {
        let (near, mut far) = duplex(1000);
        let gathering = Mutex::new(GatheringSocket::new(TokioIo::new(near)));
        let mut socket = TokioIo::new(Http2Socket(&gathering));
        let frames = random_bytes(2, 30 * FRAME_BYTES);
        let mut got = Vec::new();
        let writing = async {
            for frame in frames.chunks(FRAME_BYTES) {
                socket.write_all(frame).await?;
                assert!(gathering.lock().frames.capacity() <= MAX_BYTES);
            }
            socket.shutdown().await
        };
        tokio::try_join!(writing, far.read_to_end(&mut got)).expect("no error");
        assert!(got == frames);
    }
}
