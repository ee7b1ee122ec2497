//! Sending many datagrams.
use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::group::{PacketGroup, next_group};
use super::{Offload, portable};
use crate::error::PacketError;
use crate::sys::message::{OutgoingMessage, SendRefusal};
use crate::sys::mmsg::SendMany;
use crate::sys::udp::{HAS_BATCHES, refusal, wait_for};

/// Settings of a [`BatchSender`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SendOptions {
    /// Capacity of the queue, in packets.
    pub queue: usize,
    /// The kernel offloads to use.
    pub offload: Offload,
}

impl Default for SendOptions {
    fn default() -> Self {
        Self { queue: 256, offload: Offload::Auto }
    }
}

/// Sends packets in batches over a UDP socket, which it makes non-blocking. Packets are [`Bytes`] or any other type that
/// holds bytes. Queueing a [`SharedPacket`](straightway_buffer::SharedPacket) allocates nothing.
///
/// ```
/// use std::net::UdpSocket;
/// use std::sync::Arc;
/// use std::time::Duration;
/// use bytes::Bytes;
/// use straightway_packet::batch::{BatchReceiver, BatchSender, ReceiveOptions, SendOptions};
///
/// let receiver = UdpSocket::bind("127.0.0.1:0")?;
/// let to = receiver.local_addr()?;
/// let mut sender = BatchSender::new(Arc::new(UdpSocket::bind("127.0.0.1:0")?), SendOptions::default())?;
/// for n in 0..10u8 {
///     sender.push(to, Bytes::from(vec![n; 1200])).expect("the queue has room");
/// }
/// let sent = sender.flush(Duration::from_secs(1))?;
/// assert_eq!((sent.datagrams, sent.waiting), (10, 0));
///
/// let mut receiver = BatchReceiver::new(Arc::new(receiver), ReceiveOptions::default())?;
/// let mut seen = 0;
/// while seen < 10 {
///     seen += receiver.receive(Duration::from_secs(1))?;
///     assert!(receiver.datagrams().all(|datagram| datagram.bytes.len() == 1200));
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct BatchSender<P = Bytes> {
    socket: Arc<UdpSocket>,
    options: SendOptions,
    to: VecDeque<SocketAddr>,
    packets: VecDeque<P>,
    groups: Vec<PacketGroup>,
    refused: Vec<Refused<P>>,
    /// Destinations for which segmentation offload (GSO) failed, as `(address, length)`. Packets of at least that length are sent to that
    /// address individually.
    apart: Vec<(IpAddr, usize)>,
    stats: SendStats,
    many: SendMany,
}

/// The result of a flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sent {
    /// Number of datagrams that the kernel accepted for sending.
    pub datagrams: usize,
    /// Datagrams that the kernel refused permanently; see [`BatchSender::take_refused`].
    pub refused: usize,
    /// Number of datagrams still queued because the socket's send buffer is full.
    pub waiting: usize,
}

/// A datagram that cannot be sent.
#[derive(Debug)]
pub struct Refused<P = Bytes> {
    /// The datagram's destination.
    pub to: SocketAddr,
    /// The payload that could not be sent.
    pub packet: P,
    /// The reason. `EMSGSIZE` means that the datagram is longer than the path allows.
    pub error: io::Error,
}

/// Statistics of a [`BatchSender`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SendStats {
    /// Number of datagrams that the kernel accepted for sending.
    pub datagrams: u64,
    /// Total bytes of the sent datagrams.
    pub bytes: u64,
    /// Number of send system calls.
    pub calls: u64,
    /// Messages passed to the kernel. Each holds one or several datagrams.
    pub messages: u64,
    /// Number of datagrams that the kernel rejected permanently.
    pub refused: u64,
    /// Number of messages for which segmentation offload (GSO) failed, so that their packets had to be sent individually.
    pub apart: u64,
}

/// Maximum number of messages that one system call sends.
const MAX_MESSAGES: usize = 64;
/// Maximum number of entries in each of a sender's two failure lists: the refused datagrams, and the destinations for which segmentation
/// offload failed.
const MAX_TRACKED_FAILURES: usize = 64;

impl<P: AsRef<[u8]>> BatchSender<P> {
    /// Creates a sender over a socket.
    ///
    /// # Errors
    /// [`PacketError::Io`] when the socket cannot be made non-blocking.
    pub fn new(socket: Arc<UdpSocket>, options: SendOptions) -> Result<Self, PacketError> {
        socket.set_nonblocking(true).map_err(|source| PacketError::Io {
            operation: "making a UDP socket non-blocking failed".to_owned(),
            source,
        })?;
        let options = SendOptions { queue: options.queue.max(1), ..options };
        Ok(Self {
            socket,
            to: VecDeque::with_capacity(options.queue),
            packets: VecDeque::with_capacity(options.queue),
            groups: Vec::with_capacity(MAX_MESSAGES),
            refused: Vec::new(),
            apart: Vec::new(),
            stats: SendStats::default(),
            many: SendMany::new(MAX_MESSAGES, options.queue),
            options,
        })
    }

    /// Queues a packet.
    ///
    /// # Errors
    /// Returns the packet if the queue is full. Flush, then push it again.
    pub fn push(&mut self, to: SocketAddr, packet: P) -> Result<(), P> {
        if self.packets.len() >= self.options.queue {
            return Err(packet);
        }
        self.to.push_back(to);
        self.packets.push_back(packet);
        Ok(())
    }

    /// Number of packets in the queue.
    pub fn waiting(&self) -> usize {
        self.packets.len()
    }

    /// Sends the queued packets, with a timeout. Packets that the socket does not accept in that time stay in the queue, in
    /// order.
    ///
    /// # Errors
    /// [`PacketError::Io`] if the socket itself fails. The queue is kept.
    pub fn flush(&mut self, at_most: Duration) -> Result<Sent, PacketError> {
        let deadline = Instant::now().checked_add(at_most);
        let mut total = Sent::default();
        loop {
            let sent = self.try_flush()?;
            total.datagrams += sent.datagrams;
            total.refused += sent.refused;
            total.waiting = sent.waiting;
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if sent.waiting == 0 || left == Some(Duration::ZERO) {
                return Ok(total);
            }
            wait_for(&self.socket, true, left).map_err(send_error)?;
        }
    }

    /// Sends as many queued packets as possible without blocking.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub fn try_flush(&mut self) -> Result<Sent, PacketError> {
        let before = (self.stats.datagrams, self.stats.refused);
        while !self.packets.is_empty() {
            match self.send_some() {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(send_error(error)),
            }
        }
        let count = |now: u64, before: u64| usize::try_from(now - before).unwrap_or(usize::MAX);
        Ok(Sent {
            datagrams: count(self.stats.datagrams, before.0),
            refused: count(self.stats.refused, before.1),
            waiting: self.packets.len(),
        })
    }

    /// Returns the datagrams that were refused since the last call, at most the latest 64.
    pub fn take_refused(&mut self) -> Vec<Refused<P>> {
        std::mem::take(&mut self.refused)
    }

    /// The sender's statistics.
    pub fn stats(&self) -> SendStats {
        self.stats
    }

    /// The UDP socket that this sender writes to.
    pub fn socket(&self) -> &Arc<UdpSocket> {
        &self.socket
    }

    /// Sends one batch from the front of the queue. Fails only if the socket would block or is broken, not if a packet is rejected.
    fn send_some(&mut self) -> io::Result<()> {
        self.group_packets();
        let sent = self.send_groups();
        let (messages, error) = match sent {
            Ok(messages) => (messages, None),
            Err(error) => (0, Some(error)),
        };
        let packets = self.groups.iter().take(messages).map(|group| group.packets.len()).sum();
        self.stats.messages += messages as u64;
        self.dequeue_sent(packets);
        match error {
            None => Ok(()),
            Some(error) => self.handle_send_error(error),
        }
    }

    /// Groups the packets at the front of the queue into messages.
    fn group_packets(&mut self) {
        self.groups.clear();
        self.to.make_contiguous();
        self.packets.make_contiguous();
        let to = self.to.as_slices().0;
        let packets = self.packets.as_slices().0;
        let mut at = 0;
        while at < packets.len() && self.groups.len() < MAX_MESSAGES {
            let join = self.options.offload == Offload::Auto
                && HAS_BATCHES
                && !self.must_send_separately(&to[at], packets[at].as_ref().len());
            let packet = |n: usize| (to[n], packets[n].as_ref().len());
            let group = next_group(at, packets.len(), packet, join);
            at = group.packets.end;
            self.groups.push(group);
        }
    }

    fn must_send_separately(&self, to: &SocketAddr, len: usize) -> bool {
        self.apart.iter().any(|(place, from)| *place == to.ip() && len >= *from)
    }

    /// Sends the messages in `self.groups`. Returns how many the kernel accepted, or an error if the first message failed.
    fn send_groups(&mut self) -> io::Result<usize> {
        if HAS_BATCHES && self.options.offload != Offload::Portable {
            self.stats.calls += 1;
            let to = self.to.as_slices().0;
            let packets = self.packets.as_slices().0;
            let messages = self.groups.iter().map(|group| OutgoingMessage {
                to: &to[group.packets.start],
                packets: &packets[group.packets.clone()],
                segment: group.segment,
            });
            return self.many.send(&self.socket, messages);
        }
        let to = self.to.as_slices().0;
        let packets = self.packets.as_slices().0;
        let wanted = self.groups.len();
        let (sent, calls, result) =
            portable::send(&self.socket, to.iter().zip(packets).take(wanted));
        self.stats.calls += calls as u64;
        if sent > 0 { Ok(sent) } else { result.map(|()| 0) }
    }

    /// Takes sent packets off the queue.
    fn dequeue_sent(&mut self, packets: usize) {
        self.stats.datagrams += packets as u64;
        self.stats.bytes +=
            self.packets.drain(..packets).map(|packet| packet.as_ref().len() as u64).sum::<u64>();
        self.to.drain(..packets);
    }

    /// Handles a send error for the first queued message. Depending on the error, allows a retry, disables segmentation offload for the
    /// destination, moves the packet to `refused`, or returns the error.
    fn handle_send_error(&mut self, error: io::Error) -> io::Result<()> {
        let joined = self.groups.first().is_some_and(|group| group.segment.is_some());
        match (error.kind(), refusal(&error, joined)) {
            (io::ErrorKind::WouldBlock, _) => Err(error),
            // Keep the packet for a retry, because it was not tried: the call was interrupted, or reported an error caused by an earlier
            // packet.
            (io::ErrorKind::Interrupted | io::ErrorKind::ConnectionRefused, _) => Ok(()),
            (_, SendRefusal::Joining { by_length }) => {
                // Segmentation offload failed, so send packets to this destination individually from now on. If the cause may be a length
                // above the route's MTU, shorter packets still use offload.
                self.stats.apart += 1;
                if let (Some(to), Some(packet)) = (self.to.front(), self.packets.front()) {
                    if self.apart.len() >= MAX_TRACKED_FAILURES {
                        self.apart.remove(0);
                    }
                    let from = if by_length { packet.as_ref().len() } else { 0 };
                    self.apart.push((to.ip(), from));
                }
                Ok(())
            }
            (_, SendRefusal::Socket) => Err(error),
            (_, SendRefusal::Packet) => {
                self.stats.refused += 1;
                if let (Some(to), Some(packet)) = (self.to.pop_front(), self.packets.pop_front()) {
                    if self.refused.len() >= MAX_TRACKED_FAILURES {
                        self.refused.remove(0);
                    }
                    self.refused.push(Refused { to, packet, error });
                }
                Ok(())
            }
        }
    }
}

fn send_error(source: io::Error) -> PacketError {
    PacketError::Io {
        operation: "sending datagrams failed; the unsent ones are kept".to_owned(),
        source,
    }
}
