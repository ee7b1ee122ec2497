//! The sockets of ended connections whose clients have not acknowledged all bytes yet.
//!
//! The kernel normally goes on sending queued data after a socket is closed, but that fails in two cases. In a container, the network
//! disappears when the process exits, so the client gets neither the data nor a reset, and hangs. A closed socket also discards its queue
//! if the client sends anything. The node therefore keeps such sockets open, and waits for them at shutdown.
use std::io::{self, Read as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use straightway_cache::unacknowledged_bytes;
use tokio::sync::Notify;

/// Maximum number of closing sockets that a running node holds open until their data is delivered. Further sockets are closed at once,
/// which leaves delivery to the kernel.
const MAX_SOCKETS: usize = 4096;
/// The open file limit is divided by this number to cap the sockets that wait for their data to be acknowledged. They can thus use at most
/// an eighth of the file descriptors.
const FILES_PER_SOCKET: u64 = 8;
/// Interval for polling the sockets' send queues. The kernel has no event for an empty send queue.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for polling the sockets' send queues during shutdown.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of incoming bytes that are read and discarded per socket in one poll.
const MAX_DISCARD_BYTES: u64 = 64 * 1024;
/// An unacknowledged FIN counts as one byte in a socket's send queue. The node does not wait for that byte, because the client of an idle
/// connection may be gone.
const FIN_BYTES: usize = 1;

/// The sockets of finished connections, held open until the kernel has delivered their queued bytes. Shared by all listeners.
#[derive(Debug)]
pub(crate) struct LingeringSockets {
    pending: Mutex<Vec<LingeringSocket>>,
    added: Notify,
    capacity: usize,
}

impl LingeringSockets {
    pub(crate) fn new() -> Self {
        let file_limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let capacity = usize::try_from(file_limit / FILES_PER_SOCKET).unwrap_or(usize::MAX);
        Self {
            pending: Mutex::default(),
            added: Notify::new(),
            capacity: capacity.min(MAX_SOCKETS),
        }
    }

    /// Whether the list has room for another socket. Callers skip this check during shutdown, when the connection limit already bounds the
    /// number of sockets.
    pub(crate) fn has_capacity(&self) -> bool {
        self.pending.lock().len() < self.capacity
    }

    /// Keeps a closing connection open by duplicating its non-blocking socket, so that queued data can still be delivered. Does nothing if
    /// the client has acknowledged all data.
    pub(crate) fn add(&self, socket: BorrowedFd<'_>) {
        let queued_bytes = unacknowledged_bytes(socket);
        if queued_bytes <= FIN_BYTES {
            return;
        }
        match dup_and_half_close(socket) {
            Ok(tcp) => {
                self.pending.lock().push(LingeringSocket {
                    tcp,
                    queued_bytes,
                    progressed: Instant::now(),
                });
                self.added.notify_one();
            }
            Err(error) => tracing::debug!(%error, "a connection is closed with bytes in its queue"),
        }
    }

    /// Periodically closes the sockets that have delivered their data or have made no progress for `send_timeout`. Never returns.
    pub(crate) async fn sweep(&self, send_timeout: impl Fn() -> Duration) {
        loop {
            self.added.notified().await;
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.close_finished(send_timeout()) > 0 {
                self.added.notify_one();
            }
        }
    }

    /// Waits at shutdown until clients have acknowledged all queued data. After `timeout`, resets the remaining connections so that their
    /// clients get an error. Stop the [`Self::sweep`] task before calling this.
    pub(crate) async fn finish(&self, timeout: Duration) {
        let start_time = Instant::now();
        while self.close_finished(Duration::MAX) > 0 && start_time.elapsed() < timeout {
            tokio::time::sleep(SHUTDOWN_POLL_INTERVAL).await;
        }
        let remaining = std::mem::take(&mut *self.pending.lock());
        if !remaining.is_empty() {
            tracing::warn!(
                connections = remaining.len(),
                "responses were cut off at the drain limit; raise --drain-timeout for slow clients"
            );
        }
        for delivery in remaining {
            set_reset_on_close(delivery.tcp.as_fd(), true);
        }
    }

    /// Closes the sockets that have finished or have made no progress for `send_timeout`. Returns the number of sockets still open.
    fn close_finished(&self, send_timeout: Duration) -> usize {
        // Move the sockets out of the mutex, so that network threads do not wait for the lock during the system calls below.
        let mut deliveries = std::mem::take(&mut *self.pending.lock());
        deliveries.retain_mut(|delivery| delivery.check_still_sending(send_timeout));
        let mut pending = self.pending.lock();
        pending.append(&mut deliveries);
        pending.len()
    }
}

/// Sets whether closing the socket sends a TCP reset (`SO_LINGER` with a zero timeout). This also applies when the process exits.
pub(crate) fn set_reset_on_close(socket: BorrowedFd<'_>, should_reset: bool) {
    if let Err(error) = sockopt::set_socket_linger(socket, should_reset.then_some(Duration::ZERO)) {
        tracing::debug!(%error, "SO_LINGER could not be set");
    }
}

fn dup_and_half_close(socket: BorrowedFd<'_>) -> io::Result<TcpStream> {
    let tcp = TcpStream::from(socket.try_clone_to_owned()?);
    tcp.shutdown(Shutdown::Write)?;
    Ok(tcp)
}

#[derive(Debug)]
struct LingeringSocket {
    tcp: TcpStream,
    queued_bytes: usize,
    /// When the socket's send queue last became shorter.
    progressed: Instant,
}

impl LingeringSocket {
    fn check_still_sending(&mut self, send_timeout: Duration) -> bool {
        // Read and discard incoming data, because closing a socket with unread data sends a TCP reset.
        let mut reader = (&self.tcp).take(MAX_DISCARD_BYTES);
        while matches!(reader.read(&mut [0; 4096]), Ok(1..)) {}
        let queued_bytes = unacknowledged_bytes(self.tcp.as_fd());
        if queued_bytes < self.queued_bytes {
            self.queued_bytes = queued_bytes;
            self.progressed = Instant::now();
        }
        // `peer_addr` fails after a connection reset, so it detects a client that is gone.
        queued_bytes > FIN_BYTES
            && self.tcp.peer_addr().is_ok()
            && self.progressed.elapsed() < send_timeout
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use straightway_testing::within;

    use super::*;

    /// Fills the send queue of a new connection and adds its server side to `deliveries`. Returns the client's socket and the number of
    /// bytes written.
    fn end_connection(deliveries: &LingeringSockets) -> (TcpStream, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let client = TcpStream::connect(address).expect("connected");
        let (mut server, _) = listener.accept().expect("accepted");
        server.set_nonblocking(true).expect("set");
        let mut sent = 0;
        while let Ok(bytes) = server.write(&[7; 8192]) {
            sent += bytes;
        }
        deliveries.add(server.as_fd());
        assert_eq!(deliveries.close_finished(Duration::MAX), 1);
        (client, sent)
    }

    #[tokio::test]
    async fn a_client_that_has_left_is_not_waited_for() {
        let deliveries = LingeringSockets::new();
        drop(end_connection(&deliveries));
        within(deliveries.finish(Duration::MAX)).await;
    }

    #[test]
    fn a_running_node_leaves_a_stalled_delivery_to_the_kernel() {
        let deliveries = LingeringSockets { capacity: 1, ..LingeringSockets::new() };
        let (mut client, sent) = end_connection(&deliveries);
        assert!(!deliveries.has_capacity());
        assert_eq!(deliveries.close_finished(Duration::ZERO), 0);
        assert!(deliveries.has_capacity());
        assert_eq!(client.read_to_end(&mut Vec::new()).expect("no reset"), sent);
    }
}
