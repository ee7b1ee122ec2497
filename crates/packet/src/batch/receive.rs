//! Receiving many datagrams.
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use straightway_buffer::{BufferPool, PoolConfig, PooledBuffer, SharedPacket};

use super::{Offload, portable};
use crate::error::PacketError;
use crate::sys::message::IncomingMessage;
use crate::sys::mmsg::ReceiveMany;
use crate::sys::udp::{HAS_BATCHES, enlarge, is_icmp_report, join_received, wait_for};

/// Settings of a [`BatchReceiver`].
#[derive(Debug, Clone)]
pub struct ReceiveOptions {
    /// Maximum expected payload size in bytes: the path MTU minus the headers. Longer datagrams may be truncated, and are then flagged.
    pub mtu: usize,
    /// Maximum number of messages that one call receives.
    pub batch: usize,
    /// The kernel offloads to use. With receive offload (GRO), each buffer is 64 KiB, because the kernel coalesces several datagrams into
    /// it.
    pub offload: Offload,
    /// The socket's receive buffer size in bytes, or `None` to leave it unchanged. Linux caps it at `net.core.rmem_max` for unprivileged
    /// processes.
    pub socket_buffer: Option<usize>,
    /// The pool to take receive buffers from. If `None`, the receiver creates its own pool.
    pub pool: Option<BufferPool>,
}

impl Default for ReceiveOptions {
    fn default() -> Self {
        Self { mtu: 1500, batch: 32, offload: Offload::Auto, socket_buffer: None, pool: None }
    }
}

/// Receives datagrams in batches from a UDP socket, which it makes non-blocking. Buffers come from a pool; see
/// [`super::BatchSender`] for an example.
#[derive(Debug)]
pub struct BatchReceiver {
    socket: Arc<UdpSocket>,
    pool: BufferPool,
    buffer_len: usize,
    buffers: Vec<PooledBuffer>,
    received: Vec<IncomingMessage>,
    /// Whether receive offload (GRO) is enabled, so that one message may contain several datagrams.
    joined: bool,
    /// Whether [`Self::share`] stopped partway through the last batch because the buffer pool was exhausted.
    sharing_stopped: bool,
    stats: ReceiveStats,
    /// The state for receiving in batches. `None` if each datagram takes its own system call.
    many: Option<ReceiveMany>,
}

/// A received UDP datagram, borrowed from the receiver's buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Datagram<'a> {
    /// The datagram's payload.
    pub bytes: &'a [u8],
    /// The sender's address.
    pub from: SocketAddr,
    /// Whether the datagram was longer than the buffer, so that its end is lost.
    pub truncated: bool,
}

/// Statistics of a [`BatchReceiver`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ReceiveStats {
    /// Datagrams received.
    pub datagrams: u64,
    /// Total bytes of the received datagrams.
    pub bytes: u64,
    /// Number of receive system calls. Attempts that found no datagram at all are not counted.
    pub calls: u64,
    /// Messages received from the kernel. Each holds one or several datagrams.
    pub messages: u64,
    /// Datagrams that were longer than the buffer.
    pub truncated: u64,
    /// Datagrams that the socket dropped because the program did not receive them in time, if the kernel reports that.
    pub dropped: u64,
    /// Number of messages dropped because the boundaries of their coalesced (GRO) datagrams were unknown. The kernel reports the datagram
    /// length as ancillary data, which is lost if other socket options fill the control buffer.
    pub inseparable: u64,
}

impl BatchReceiver {
    /// Creates a receiver from a socket.
    ///
    /// # Errors
    /// [`PacketError::Io`] when the socket cannot be set up, [`PacketError::Buffer`].
    pub fn new(socket: Arc<UdpSocket>, options: ReceiveOptions) -> Result<Self, PacketError> {
        socket.set_nonblocking(true).map_err(|source| PacketError::Io {
            operation: "making a UDP socket non-blocking failed".to_owned(),
            source,
        })?;
        if let Some(bytes) = options.socket_buffer {
            enlarge(&socket, bytes);
        }
        let joined = join_received(&socket, options.offload == Offload::Auto);
        let portable = options.offload == Offload::Portable || !HAS_BATCHES;
        // The portable path detects truncation by a full buffer. Add one byte, so that a datagram of exactly `mtu` bytes does not look
        // truncated.
        let mtu = options.mtu.max(1).saturating_add(usize::from(portable));
        let buffer_len = if joined { 64 << 10 } else { mtu };
        let pool = match options.pool {
            Some(pool) => pool,
            None => BufferPool::new(PoolConfig { name: "receive", ..PoolConfig::packets() })?,
        };
        let batch = options.batch.clamp(1, 1024);
        let buffers = (0..batch).map(|_| pool.acquire(buffer_len)).collect::<Result<_, _>>()?;
        Ok(Self {
            socket,
            pool,
            buffer_len,
            buffers,
            received: Vec::with_capacity(batch),
            joined,
            sharing_stopped: false,
            stats: ReceiveStats::default(),
            many: (!portable).then(|| ReceiveMany::new(batch)),
        })
    }

    /// Waits up to `at_most` for datagrams, and receives one batch. Returns the number of datagrams, or 0 on timeout. Read them with
    /// [`Self::datagrams`] or [`Self::share`] before receiving again.
    ///
    /// # Errors
    /// [`PacketError::Io`].
    pub fn receive(&mut self, at_most: Duration) -> Result<usize, PacketError> {
        let deadline = Instant::now().checked_add(at_most);
        loop {
            let received = self.try_receive()?;
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if received > 0 || left == Some(Duration::ZERO) {
                return Ok(received);
            }
            wait_for(&self.socket, false, left).map_err(receive_error)?;
        }
    }

    /// Receives one batch of pending datagrams without blocking, and returns the number of datagrams.
    ///
    /// # Errors
    /// [`PacketError::Io`].
    pub fn try_receive(&mut self) -> Result<usize, PacketError> {
        self.received.clear();
        self.sharing_stopped = false;
        match self.receive_messages() {
            Ok(()) => {}
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) || is_icmp_report(&error) =>
            {
                return Ok(0);
            }
            Err(error) => return Err(receive_error(error)),
        }
        self.filter_and_count()
    }

    /// Updates the statistics for the received batch, and returns its number of datagrams. Drops messages whose GRO segment length may have
    /// been lost, because they cannot be split into datagrams.
    fn filter_and_count(&mut self) -> Result<usize, PacketError> {
        for (buffer, message) in self.buffers.iter_mut().zip(&mut self.received) {
            if self.joined && is_inseparable(message) {
                self.stats.inseparable += 1;
                message.from = None;
                continue;
            }
            buffer.set_len(message.len)?;
            self.stats.bytes += message.len as u64;
            self.stats.truncated += u64::from(message.truncated);
            if let Some(dropped) = message.dropped {
                self.stats.dropped = u64::from(dropped);
            }
        }
        let datagrams: usize = self.received.iter().map(count_datagrams).sum();
        self.stats.messages += self.received.len() as u64;
        self.stats.datagrams += datagrams as u64;
        Ok(datagrams)
    }

    /// Iterates over the most recently received batch, borrowing from the receive buffers.
    pub fn datagrams(&self) -> impl Iterator<Item = Datagram<'_>> {
        self.buffers.iter().zip(&self.received).flat_map(|(buffer, message)| {
            split_datagrams(message).filter_map(move |(from, range, truncated)| {
                Some(Datagram { bytes: buffer.get(range)?, from, truncated })
            })
        })
    }

    /// Passes each datagram of the latest batch to `take` as a reference-counted slice, in arrival order. The receiver replaces its buffers
    /// from the pool. Nothing is copied, and nothing is allocated once the pool is warm.
    ///
    /// # Errors
    /// [`PacketError::Buffer`] if the pool is exhausted. The remaining datagrams stay available.
    pub fn share(
        &mut self,
        mut take: impl FnMut(SharedPacket, SocketAddr),
    ) -> Result<(), PacketError> {
        self.share_with_truncation(|packet, from, _| take(packet, from))
    }

    /// Passes each datagram of the latest batch to `take` without copying, along with its sender and whether it was truncated.
    pub(crate) fn share_with_truncation(
        &mut self,
        mut take: impl FnMut(SharedPacket, SocketAddr, bool),
    ) -> Result<(), PacketError> {
        let messages = self.buffers.iter_mut().zip(&mut self.received);
        for (buffer, message) in messages.filter(|(_, message)| message.from.is_some()) {
            let fresh = self.pool.acquire(self.buffer_len);
            self.sharing_stopped = fresh.is_err();
            let packet = std::mem::replace(buffer, fresh?).share();
            let pieces = split_datagrams(message);
            // Mark the message as consumed. Later calls skip a message that has no sender.
            message.from = None;
            for (from, range, truncated) in pieces {
                if let Some(datagram) = packet.get(range) {
                    take(datagram, from, truncated);
                }
            }
        }
        Ok(())
    }

    /// Number of received datagrams that [`Self::share`] has not handed out because the buffer pool was exhausted.
    pub(crate) fn pending_datagrams(&self) -> usize {
        if self.sharing_stopped { self.received.iter().map(count_datagrams).sum() } else { 0 }
    }

    /// The receiver's statistics.
    pub fn stats(&self) -> ReceiveStats {
        self.stats
    }

    /// The receiver's buffer pool.
    pub fn pool(&self) -> &BufferPool {
        &self.pool
    }

    /// The UDP socket that this receiver reads from.
    pub fn socket(&self) -> &Arc<UdpSocket> {
        &self.socket
    }

    fn receive_messages(&mut self) -> io::Result<()> {
        if let Some(many) = &mut self.many {
            many.receive(&self.socket, &mut self.buffers, &mut self.received)?;
            self.stats.calls += 1;
            return Ok(());
        }
        self.stats.calls += portable::receive(&self.socket, &mut self.buffers, &mut self.received)?;
        Ok(())
    }
}

/// Number of datagrams that the kernel coalesced into `message`. Returns 0 if the message has no source IP address.
fn count_datagrams(message: &IncomingMessage) -> usize {
    let several = message.segment.map_or(1, |segment| message.len.div_ceil(segment));
    if message.from.is_some() { several } else { 0 }
}

/// Whether `message` cannot safely be split into datagrams, because its truncated control data may have lost the GRO segment length.
fn is_inseparable(message: &IncomingMessage) -> bool {
    message.control_truncated && message.segment.is_none()
}

/// For each datagram of a message: its sender, its range in the buffer, and whether it is
/// truncated.
fn split_datagrams(
    message: &IncomingMessage,
) -> impl Iterator<Item = (SocketAddr, std::ops::Range<usize>, bool)> + use<> {
    let len = message.len;
    let count = count_datagrams(message);
    let truncated = message.truncated;
    let step = message.segment.unwrap_or(len);
    message.from.into_iter().flat_map(move |from| {
        (0..count).map(move |n| {
            // Only the last of several datagrams can be truncated.
            (from, n * step..len.min((n + 1) * step), truncated && n + 1 == count)
        })
    })
}

fn receive_error(source: io::Error) -> PacketError {
    PacketError::Io { operation: "receiving datagrams failed".to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagrams_of_unknown_lengths_are_dropped_and_counted() {
        let socket = || Arc::new(UdpSocket::bind("127.0.0.1:0").expect("a socket"));
        let from = socket().local_addr().ok();
        let known = IncomingMessage {
            from,
            len: 250,
            truncated: false,
            segment: Some(100),
            control_truncated: true,
            dropped: None,
        };
        let unknown = IncomingMessage { segment: None, ..known };
        let whole = IncomingMessage { control_truncated: false, ..unknown };
        for (offload, datagrams, inseparable) in [
            (Offload::Auto, vec![100, 100, 50, 250], 1),
            (Offload::NoSegmentation, vec![100, 100, 50, 250, 250], 0),
        ] {
            let options = ReceiveOptions { offload, ..ReceiveOptions::default() };
            let mut receiver = BatchReceiver::new(socket(), options).expect("a receiver");
            receiver.received.extend([known, unknown, whole]);
            assert_eq!(receiver.filter_and_count().expect("room"), datagrams.len());
            let seen: Vec<_> = receiver.datagrams().map(|datagram| datagram.bytes.len()).collect();
            assert_eq!((seen, receiver.stats.inseparable), (datagrams.clone(), inseparable));
            let mut shared = 0;
            receiver.share(|_, _| shared += 1).expect("buffers");
            assert_eq!(shared, datagrams.len());
        }
    }
}
