//! Listening and handing connections out to the network threads.
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};

use super::worker::{AcceptedConnection, StopCommand};
use crate::state::NodeState;

/// The listen backlog: the maximum number of connections that the kernel queues for `accept`.
const BACKLOG: u32 = 4096;
/// How long accepting pauses when the system has no file descriptors or memory left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A listening socket for client traffic, as opposed to the admin API.
#[derive(Debug)]
pub(crate) struct DataListener {
    pub(crate) socket: TcpListener,
    /// Whether the listener's connections begin with a TLS handshake.
    pub(crate) is_encrypted: bool,
    /// Whether the listener's clients speak S3.
    pub(crate) is_s3: bool,
}

/// Binds a listener. Port 0 takes a free port.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        match TcpSocket::new_v6() {
            // If the system lacks IPv6, fall back from the IPv6 wildcard address to `0.0.0.0`.
            Err(_) if address.ip().is_unspecified() => {
                return bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())));
            }
            socket => socket?,
        }
    };
    // A node that restarts must get its port back while old connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Accepts connections and distributes them round-robin to the network threads, until the node stops. The listener closes when this
/// returns.
pub(super) async fn accept(
    listener: DataListener,
    workers: Arc<[mpsc::Sender<AcceptedConnection>]>,
    node: Arc<NodeState>,
    mut stop: watch::Receiver<StopCommand>,
) {
    let mut next_worker = 0;
    loop {
        let accepted = tokio::select! {
            accepted = accept_with_permit(&listener, &node) => accepted,
            _ = stop.changed() => return,
        };
        match accepted {
            Ok(accepted) => {
                next_worker = dispatch_to_worker(&workers, next_worker, accepted).await;
            }
            Err(error) => {
                tracing::warn!(%error, "accepting a connection failed");
                if !is_connection_error(&error) {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Accepts a connection, then waits for a permit under the connection limit. The permit is acquired second, so that an idle listener does
/// not hold a permit that another listener could use.
async fn accept_with_permit(
    listener: &DataListener,
    node: &NodeState,
) -> io::Result<AcceptedConnection> {
    let (stream, _) = listener.socket.accept().await?;
    let permit = node.connection_slots.acquire().await.ok_or(io::ErrorKind::Interrupted)?;
    Ok(AcceptedConnection {
        stream: stream.into_std()?,
        permit,
        is_encrypted: listener.is_encrypted,
        is_s3: listener.is_s3,
    })
}

/// Queues the connection for the worker at index `next_worker`, or for the next worker with room. Waits if all queues are full. Returns the
/// `next_worker` for the next call.
async fn dispatch_to_worker(
    workers: &[mpsc::Sender<AcceptedConnection>],
    next_worker: usize,
    mut connection: AcceptedConnection,
) -> usize {
    let worker_count = workers.len().max(1);
    for offset in 0..worker_count {
        let index = (next_worker + offset) % worker_count;
        match workers[index].try_send(connection) {
            Ok(()) => return index + 1,
            Err(
                mpsc::error::TrySendError::Full(rejected)
                | mpsc::error::TrySendError::Closed(rejected),
            ) => connection = rejected,
        }
    }
    // A closed queue means that the node is stopping: the connection is dropped.
    let _ = workers[next_worker % worker_count].send(connection).await;
    next_worker + 1
}

/// Whether an error concerns only the connection that was to be accepted, not the listener.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    )
}
