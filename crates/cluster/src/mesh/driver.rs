//! Runs the heartbeat mesh, which measures the reachability of peers, with a UDP socket and a clock.
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use straightway_packet::PacketError;
use straightway_packet::batch::{BatchReceiver, BatchSender, Offload, ReceiveOptions, SendOptions};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::{Datagram, Event, Mesh, MeshConfig, Out, PeerStatus, Rejected};
use crate::error::ClusterError;
use crate::ids::{NodeKey, RaftId};
use crate::lease::{BootTime, boot_clock};
use crate::timer::{period_number, sleep_until_next_period};

/// Maximum number of events that may wait to be received; more are dropped and counted.
const MAX_EVENTS: usize = 256;
/// Capacity of the outgoing datagram queue: twice the number that a node sends per tick in the largest cluster. Excess datagrams are
/// dropped and counted.
const MAX_QUEUED_DATAGRAMS: usize = 256;
/// Maximum number of datagram batches that one call to [`Pump::receive`] handles.
const MAX_BATCHES_PER_RECEIVE: usize = 8;

/// Counters of the UDP socket on which members exchange heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MeshStats {
    /// Number of datagrams that were handed to the kernel for sending.
    pub sent: u64,
    /// Datagrams that were received.
    pub received: u64,
    /// Number of outgoing datagrams that were dropped because the send queue was full or the kernel rejected them.
    pub unsent: u64,
    /// Events that were dropped because the receiver fell behind.
    pub events_lost: u64,
    /// Times that the socket failed.
    pub failures: u64,
    /// Refused datagrams by reason.
    pub rejected: Rejected,
}

/// The heartbeat protocol's state and the socket's counters, shared between a [`Pump`] and its handles.
#[derive(Debug)]
struct SharedMeshState {
    mesh: Mesh,
    stats: MeshStats,
}

/// Connects the heartbeat protocol ([`Mesh`]) to a non-blocking UDP socket. The caller drives it with [`Self::tick`] and [`Self::receive`].
#[derive(Debug)]
pub struct Pump {
    shared: Arc<Mutex<SharedMeshState>>,
    receiver: BatchReceiver,
    sender: BatchSender<Datagram>,
    events: mpsc::Sender<Event>,
}

struct SocketOutput<'a> {
    sender: &'a mut BatchSender<Datagram>,
    events: &'a mpsc::Sender<Event>,
    stats: &'a mut MeshStats,
}

impl Out for SocketOutput<'_> {
    fn datagram(&mut self, to: SocketAddr, datagram: Datagram) {
        self.stats.unsent += u64::from(self.sender.push(to, datagram).is_err());
    }

    fn event(&mut self, event: Event) {
        self.stats.events_lost += u64::from(self.events.try_send(event).is_err());
    }
}

impl Pump {
    /// Sets up the heartbeat protocol on `socket`, and switches the socket to non-blocking mode. Returns the pump and a receiver for
    /// reachability events.
    ///
    /// # Errors
    /// [`ClusterError::Config`] when the socket cannot be used.
    pub fn new(
        socket: Arc<UdpSocket>,
        config: MeshConfig,
    ) -> Result<(Self, mpsc::Receiver<Event>), ClusterError> {
        // Disable UDP segmentation offload. Each datagram is a single short message, so the kernel has nothing to coalesce.
        let offload = Offload::NoSegmentation;
        let receive_options =
            ReceiveOptions { mtu: 256, batch: 32, offload, ..ReceiveOptions::default() };
        let receiver = BatchReceiver::new(socket.clone(), receive_options)
            .map_err(|error| socket_error(&error))?;
        let send_options = SendOptions { queue: MAX_QUEUED_DATAGRAMS, offload };
        let sender =
            BatchSender::new(socket, send_options).map_err(|error| socket_error(&error))?;
        let (events, event_receiver) = mpsc::channel(MAX_EVENTS);
        let shared = SharedMeshState { mesh: Mesh::new(config), stats: MeshStats::default() };
        let shared = Arc::new(Mutex::new(shared));
        Ok((Self { shared, receiver, sender, events }, event_receiver))
    }

    /// Sends the heartbeats that are due and detects unresponsive peers. Call it once per heartbeat period.
    pub fn tick(&mut self, now: BootTime) {
        self.send_with(|mesh, out| mesh.tick(now, out));
    }

    fn send_with(&mut self, action: impl FnOnce(&mut Mesh, &mut SocketOutput<'_>)) {
        {
            let SharedMeshState { mesh, stats } = &mut *self.shared.lock();
            let sender = &mut self.sender;
            let events = &self.events;
            action(mesh, &mut SocketOutput { sender, events, stats });
        }
        self.flush();
    }

    /// Receives and handles a limited number of datagrams. Returns `false` once the socket is drained.
    pub fn receive(&mut self, now: BootTime) -> bool {
        for _ in 0..MAX_BATCHES_PER_RECEIVE {
            match self.receiver.try_receive() {
                Ok(0) => return false,
                Ok(_) => {}
                Err(error) => {
                    self.record_failure(&error);
                    return false;
                }
            }
            {
                let SharedMeshState { mesh, stats } = &mut *self.shared.lock();
                let sender = &mut self.sender;
                let events = &self.events;
                let mut out = SocketOutput { sender, events, stats };
                for datagram in self.receiver.datagrams() {
                    out.stats.received += 1;
                    let bytes = if datagram.truncated { &[] } else { datagram.bytes };
                    // The error can be ignored, because `Mesh::received` already counts rejected datagrams.
                    let _refused = mesh.received(bytes, datagram.from, now, &mut out);
                }
            }
            self.flush();
        }
        true
    }

    fn flush(&mut self) {
        match self.sender.try_flush() {
            Ok(outcome) => {
                let stats = &mut self.shared.lock().stats;
                stats.sent += outcome.datagrams as u64;
                stats.unsent += outcome.refused as u64;
                if outcome.refused > 0 {
                    drop(self.sender.take_refused());
                }
            }
            Err(error) => self.record_failure(&error),
        }
    }

    fn record_failure(&self, error: &PacketError) {
        let failures = &mut self.shared.lock().stats.failures;
        *failures += 1;
        if failures.is_power_of_two() {
            tracing::warn!(%error, failures = *failures, "the mesh's socket failed");
        }
    }

    /// Returns a handle for managing peers and reading their reachability.
    pub fn handle(&self) -> MeshHandle {
        MeshHandle { shared: self.shared.clone(), task: None }
    }
}

/// A handle to the running heartbeat protocol ([`Mesh`]). The task spawned by [`start`] stops when its last handle is dropped.
#[derive(Debug, Clone)]
pub struct MeshHandle {
    shared: Arc<Mutex<SharedMeshState>>,
    task: Option<Arc<Task>>,
}

#[derive(Debug)]
struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Spawns a task on the current Tokio runtime that exchanges heartbeats with peers over `socket`. Returns a handle and a receiver for
/// reachability events.
///
/// # Errors
/// [`ClusterError::Config`] when the socket cannot be used, or outside of a runtime.
pub fn start(
    socket: UdpSocket,
    config: MeshConfig,
) -> Result<(MeshHandle, mpsc::Receiver<Event>), ClusterError> {
    let runtime = tokio::runtime::Handle::try_current().map_err(|error| socket_error(&error))?;
    // Give Tokio a clone of the socket, used only to wait for readability. The pump does the actual I/O.
    let readiness = socket.try_clone().map_err(|error| socket_error(&error))?;
    let (pump, event_receiver) = Pump::new(Arc::new(socket), config)?;
    let _entered = runtime.enter();
    // Tokio would also watch a `UdpSocket` for writing, so each sent datagram would wake a thread. `AsyncFd` needs unsafe code.
    let readiness = pipe::Receiver::from_owned_fd_unchecked(readiness.into())
        .map_err(|error| socket_error(&error))?;
    let shared = pump.shared.clone();
    let task = runtime.spawn(run(pump, readiness, config.period)).abort_handle();
    Ok((MeshHandle { shared, task: Some(Arc::new(Task(task))) }, event_receiver))
}

async fn run(mut pump: Pump, socket: pipe::Receiver, period: Duration) {
    let period = period.max(Duration::from_millis(1));
    let mut tick = std::pin::pin!(sleep_until_next_period(period));
    loop {
        tokio::select! {
            () = &mut tick => {
                tick.set(sleep_until_next_period(period));
                pump.send_with(|mesh, out| mesh.tick_in_period(period_number(period), boot_clock(), out));
                // Also receive on every tick, because a socket error may have left datagrams unread.
                let _more = pump.receive(boot_clock());
            }
            ready = socket.readable() => {
                let Ok(()) = ready else { return };
                // Return `WouldBlock` once the socket is drained, so that Tokio clears the readiness flag and waits for the next datagram.
                let _drained = socket.try_io(|| {
                    if pump.receive(boot_clock()) { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) }
                });
            }
        }
    }
}

impl MeshHandle {
    /// Adds a peer, or changes its address.
    ///
    /// # Errors
    /// As [`Mesh::peer`].
    pub fn peer(
        &self,
        id: RaftId,
        key: &NodeKey,
        addr: Option<SocketAddr>,
    ) -> Result<(), ClusterError> {
        self.shared.lock().mesh.peer(id, key, addr)
    }

    /// Adds a shared secret that authenticates the heartbeats exchanged with peer `id`. See [`Mesh::secret`].
    pub fn secret(&self, id: RaftId, secret: [u8; 32]) {
        self.shared.lock().mesh.secret(id, secret);
    }

    /// Removes peer `id` and the secrets that authenticate its heartbeats.
    pub fn forget(&self, id: RaftId) {
        self.shared.lock().mesh.forget(id);
    }

    /// Sorts members by reachability, then by round-trip time, best first. See [`Mesh::nearest`].
    pub fn nearest(&self, ids: &mut [RaftId]) {
        self.shared.lock().mesh.nearest(ids);
    }

    /// Returns a peer's reachability and heartbeat statistics, or `None` if the peer is unknown.
    pub fn status(&self, id: RaftId) -> Option<PeerStatus> {
        self.shared.lock().mesh.status(id)
    }

    /// Returns the reachability and heartbeat statistics of every peer.
    pub fn statuses(&self) -> Vec<(RaftId, PeerStatus)> {
        self.shared.lock().mesh.statuses()
    }

    /// Counters of the socket and of refused datagrams.
    pub fn stats(&self) -> MeshStats {
        let shared = self.shared.lock();
        MeshStats { rejected: shared.mesh.rejected(), ..shared.stats }
    }

    /// Aborts the heartbeat task. Does nothing for a handle from [`Pump::handle`], which has no task.
    pub fn stop(&self) {
        if let Some(task) = &self.task {
            task.0.abort();
        }
    }
}

fn socket_error(error: &dyn std::error::Error) -> ClusterError {
    ClusterError::Config { what: format!("the mesh cannot use its UDP socket: {error}") }
}
