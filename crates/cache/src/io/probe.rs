//! Startup tests that determine which I/O methods are safe on the cache file.
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use rustix::fd::AsFd;
use straightway_buffer::PooledBuffer;

use crate::device::{CacheFile, Device};
use crate::zero_copy::FileRange;

/// The result of the startup test that overwrites a file range while the range is being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RewriteSafety {
    /// Whether reads return bytes that were written with `O_DIRECT`.
    pub(crate) is_coherent: bool,
    /// Whether bytes that `sendfile` has queued on a socket stay the same when the file is rewritten.
    pub(crate) is_sendfile_safe: bool,
}

/// The read timeout of the probe's socket. It is generous, because queued bytes may arrive late on a busy machine, and
/// a failed test means that all objects are served by copying.
const PROBE_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Tests whether overwriting the file changes bytes that `sendfile` has already queued. Sends the scratch area to a socket, overwrites the
/// area, and reads the socket. `sendfile` is safe only if the old bytes arrive; otherwise a client could receive another object's data.
pub(crate) fn probe_rewrite_safety(
    file: &CacheFile,
    buffer: &mut PooledBuffer,
    scratch_offset: u64,
) -> io::Result<RewriteSafety> {
    let len = buffer.capacity();
    buffer.set_len(len).map_err(io::Error::other)?;
    write_pattern(file, buffer, scratch_offset, 0xa5)?;
    let mut read_buffer = vec![0; len];
    file.read_at(&mut read_buffer, scratch_offset)?;
    let queued = queue_by_sendfile(file, FileRange { offset: scratch_offset, len: len as u64 });
    write_pattern(file, buffer, scratch_offset, 0x5a)?;
    file.read_at(&mut read_buffer, scratch_offset)?;
    let is_coherent = read_buffer.iter().all(|byte| *byte == 0x5a);
    let is_sendfile_safe = match queued {
        Ok((mut socket, sent_bytes)) if sent_bytes > 0 => {
            let mut received = vec![0; sent_bytes];
            socket.read_exact(&mut received).is_ok() && received.iter().all(|byte| *byte == 0xa5)
        }
        _ => false,
    };
    let is_sendfile_safe = is_coherent && is_sendfile_safe;
    file.allow_sendfile(is_sendfile_safe);
    Ok(RewriteSafety { is_coherent, is_sendfile_safe })
}

fn write_pattern(
    file: &CacheFile,
    buffer: &mut PooledBuffer,
    offset: u64,
    byte: u8,
) -> io::Result<()> {
    buffer.fill(byte);
    file.write_at(buffer, offset)
}

fn queue_by_sendfile(file: &CacheFile, range: FileRange) -> io::Result<(TcpStream, usize)> {
    let (sender, receiver) = socket_pair()?;
    let sent = file.sendfile_unchecked(sender.as_fd(), range)?;
    Ok((receiver, sent))
}

/// Opens a loopback connection. Returns the non-blocking sender and the receiver.
pub(crate) fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let sender = TcpStream::connect(listener.local_addr()?)?;
    let (receiver, _) = listener.accept()?;
    receiver.set_read_timeout(Some(PROBE_READ_TIMEOUT))?;
    sender.set_nonblocking(true)?;
    Ok((sender, receiver))
}
