//! The streams that connections run on: TCP, and TLS over TCP.
use std::io::IoSlice;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// Maximum size of a single `memcpy` into a TLS record or the HTTP/2 write buffer. Larger copies are split to avoid a CPU slow path.
///
/// glibc uses `rep movsb` for larger copies. On AMD processors that is 20 times slower if `(destination - source) % 4096` is a few bytes,
/// which happens when a page-aligned buffer is appended to a short header.
pub(super) const COPY_STEP_BYTES: usize = 2048;
/// Maximum number of chunks of [`COPY_STEP_BYTES`] encrypted per system call. Enough for all the body data that hyper queues.
const MAX_STEPS: usize = 80;
/// Maximum number of bytes encrypted at a time. This also bounds the TLS send buffer for a slow client.
pub(super) const MAX_ENCRYPTED_BYTES: usize = MAX_STEPS * COPY_STEP_BYTES;

/// The underlying stream of a [`ClientSocket`](super::socket::ClientSocket).
pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin {
    /// Returns the TCP socket for direct writes, or `None` if the connection uses TLS.
    fn bare(&self) -> Option<&TcpStream>;

    /// Returns the underlying TCP socket, even if the connection uses TLS.
    fn tcp(&self) -> &TcpStream;

    /// Whether the TLS layer has buffered output that has not been written to the socket yet.
    fn has_unsent(&self) -> bool;

    /// Whether the TLS layer has buffered input, so that a read can complete without new data from the socket.
    fn has_unread(&self) -> bool;
}

impl Transport for TcpStream {
    fn bare(&self) -> Option<&TcpStream> {
        Some(self)
    }

    fn tcp(&self) -> &TcpStream {
        self
    }

    fn has_unsent(&self) -> bool {
        false
    }

    fn has_unread(&self) -> bool {
        false
    }
}

/// The TLS stream is boxed, so that its large state does not enlarge the tasks of plain TCP connections.
impl Transport for Box<TlsStream<TcpStream>> {
    fn bare(&self) -> Option<&TcpStream> {
        None
    }

    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }

    fn has_unsent(&self) -> bool {
        self.get_ref().1.wants_write()
    }

    fn has_unread(&self) -> bool {
        !self.get_ref().1.wants_read()
    }
}

/// Splits `slices` into chunks of at most [`COPY_STEP_BYTES`], and passes the first [`MAX_STEPS`] chunks to `write`. rustls copies each
/// slice separately, so this keeps its copies short.
pub(super) fn write_in_chunks<R>(
    slices: &[IoSlice<'_>],
    write: impl FnOnce(&[IoSlice<'_>]) -> R,
) -> R {
    if slices.len() <= MAX_STEPS && slices.iter().all(|slice| slice.len() <= COPY_STEP_BYTES) {
        return write(slices);
    }
    let mut chunks = [IoSlice::new(&[]); MAX_STEPS];
    let all_chunks = slices.iter().flat_map(|slice| slice.chunks(COPY_STEP_BYTES));
    let mut count = 0;
    for (slot, chunk) in chunks.iter_mut().zip(all_chunks) {
        *slot = IoSlice::new(chunk);
        count += 1;
    }
    write(&chunks[..count])
}

#[cfg(test)]
mod tests {
    use straightway_testing::random_bytes;

    use super::*;

    #[test]
    fn a_head_and_two_pieces_are_one_write_of_short_copies() {
        for (lens, taken) in [
            (&[200, 1024][..], 1224),
            (&[200, 0, 65_536, 65_536], 200 + 131_072),
            (&[1 << 20], MAX_ENCRYPTED_BYTES),
        ] {
            let parts: Vec<_> = lens.iter().map(|len| random_bytes(*len as u64, *len)).collect();
            let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
            let steps: Vec<_> =
                write_in_chunks(&slices, |steps| steps.iter().map(|step| step.to_vec()).collect());
            assert!(steps.iter().all(|step| step.len() <= COPY_STEP_BYTES));
            assert!(steps.concat() == parts.concat()[..taken], "{lens:?}");
        }
    }
}
