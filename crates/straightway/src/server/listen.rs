//! Listening and handing connections out to the network threads.
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};

use super::worker::{AcceptedConnection, StopCommand};
use crate::state::NodeState;

/// Connections that the kernel keeps until they are accepted.
const BACKLOG: u32 = 4096;
/// How long accepting pauses when the system has no file descriptors or memory left.
const PAUSE: Duration = Duration::from_millis(100);

/// A data listener.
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
            // All addresses of a system without IPv6 are IPv4.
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

/// Accepts connections and hands them out in turn, until the node stops. The listener closes when this returns.
pub(super) async fn accept(
    listener: DataListener,
    workers: Arc<[mpsc::Sender<AcceptedConnection>]>,
    node: Arc<NodeState>,
    mut stop: watch::Receiver<StopCommand>,
) {
    let mut turn = 0;
    loop {
        let accepted = tokio::select! {
            accepted = next(&listener, &node) => accepted,
            _ = stop.changed() => return,
        };
        match accepted {
            Ok(accepted) => {
                turn = hand_out(&workers, turn, accepted).await;
            }
            Err(error) => {
                tracing::warn!(%error, "accepting a connection failed");
                if !is_of_one_connection(&error) {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

/// The next connection, once the limit allows another one. At the limit it waits here: a listener that no client comes to must not hold
/// the place of a connection that another listener could accept.
async fn next(listener: &DataListener, node: &NodeState) -> io::Result<AcceptedConnection> {
    let (stream, _) = listener.socket.accept().await?;
    let permit = node.slots.free().await.ok_or(io::ErrorKind::Interrupted)?;
    Ok(AcceptedConnection {
        stream: stream.into_std()?,
        permit,
        is_encrypted: listener.is_encrypted,
        is_s3: listener.is_s3,
    })
}

/// Gives the connection to the thread whose turn it is, or the next one with room; waits when all are behind. Returns the next turn.
async fn hand_out(
    workers: &[mpsc::Sender<AcceptedConnection>],
    turn: usize,
    mut accepted: AcceptedConnection,
) -> usize {
    let count = workers.len().max(1);
    for offset in 0..count {
        let index = (turn + offset) % count;
        match workers[index].try_send(accepted) {
            Ok(()) => return index + 1,
            Err(
                mpsc::error::TrySendError::Full(back) | mpsc::error::TrySendError::Closed(back),
            ) => accepted = back,
        }
    }
    // A closed queue means that the node is stopping: the connection is dropped.
    let _ = workers[turn % count].send(accepted).await;
    turn + 1
}

/// Whether an error concerns only the connection that was to be accepted, not the listener.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    )
}
