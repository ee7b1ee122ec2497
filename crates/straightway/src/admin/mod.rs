//! The admin listener: metrics, health, statistics, objects, and the settings that can change at run time.
//!
//! It shares only the node's state with the network threads, so monitoring does not slow down clients.
//! The monitoring listener (`--monitor`) is the same server with only the health checks and the metrics. So is the listener of
//! `--admin-tls`, on which each request needs a token.
mod api;
pub(crate) mod artifacts;
mod bundles;
mod cache_watch;
mod catalogue;
mod changes;
mod cluster;
mod dashboard;
mod data_folder;
mod du;
mod events;
pub(crate) mod explain;
mod export;
mod health;
mod history;
mod import_link;
mod keeps;
mod limits;
mod messages;
mod metrics;
mod mirrors;
mod objects;
mod origin;
mod prune;
mod publishing;
mod pulse;
pub(crate) mod purge;
mod query;
mod regions;
mod resolve;
mod rights;
mod settings;
mod starting;
pub mod table;
mod tags;
mod ticker;
mod top;
mod transfer_queue;
mod upgraded;
mod verify;
mod viewer;
mod warm;

use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use self::export::ConnectionMover;
use self::history::StatsHistory;
use self::limits::{
    ACCEPT_RETRY_DELAY, BUFFER_BYTES, HEADER_TIMEOUT, MAX_CONNECTIONS, MAX_TLS_CONNECTIONS,
};
use self::pulse::{ActivityCounter, wait_until_idle};
use self::rights::ListenerScope;
pub(crate) use self::starting::StartupAdmin;
use crate::deliveries::set_reset_on_close;
use crate::server::tls;
use crate::server::transport::Transport;
use crate::state::NodeState;
use crate::{boxed, transfer_threads};

/// How long open admin connections may take to finish once the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// An admin connection is closed if its [`ActivityCounter`] does not grow for this long, which disconnects clients that never read.
/// Streamed responses count as activity when the client reads, and long-running requests on a timer. The timeout is longer than any metrics
/// scrape.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);

/// The running admin listener, and those with TLS and for monitoring if there are any.
#[derive(Debug)]
pub(crate) struct AdminServer {
    stop_sender: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl AdminServer {
    /// Starts accepting connections. Each listener has a separate connection limit, so clients of the others cannot lock out an operator.
    pub(crate) fn start(
        node: &Arc<NodeState>,
        admin: TcpListener,
        admin_tls: Option<(TcpListener, TlsAcceptor)>,
        monitor: Option<TcpListener>,
    ) -> Self {
        let (stop_sender, stop_receiver) = watch::channel(false);
        boxed::spawn(ticker::run(node.clone(), stop_receiver.clone()));
        boxed::spawn(cache_watch::watch_files(node.clone(), stop_receiver.clone()));
        boxed::spawn(cache_watch::watch_disk(node.clone(), stop_receiver.clone()));
        let history = Arc::new(StatsHistory::default());
        boxed::spawn(history::run(node.clone(), history.clone(), stop_receiver.clone()));
        let spawn = |listener, scope, acceptor| {
            boxed::spawn(accept(
                node.clone(),
                history.clone(),
                listener,
                scope,
                acceptor,
                stop_receiver.clone(),
            ))
        };
        let mut tasks = vec![spawn(admin, ListenerScope::Admin, None)];
        tasks.extend(
            admin_tls.map(|(listener, acceptor)| {
                spawn(listener, ListenerScope::AdminTls, Some(acceptor))
            }),
        );
        tasks.extend(monitor.map(|listener| spawn(listener, ListenerScope::Monitor, None)));
        Self { stop_sender, tasks }
    }

    /// Stops accepting and lets open connections finish.
    pub(crate) async fn stop(self) {
        let _ = self.stop_sender.send(true);
        for task in self.tasks {
            let _ = task.await;
        }
    }
}

async fn accept(
    node: Arc<NodeState>,
    history: Arc<StatsHistory>,
    listener: TcpListener,
    scope: ListenerScope,
    acceptor: Option<TlsAcceptor>,
    mut stop: watch::Receiver<bool>,
) {
    let max_connections = if acceptor.is_some() { MAX_TLS_CONNECTIONS } else { MAX_CONNECTIONS };
    let permits = Arc::new(Semaphore::new(max_connections));
    loop {
        let accepted = tokio::select! {
            accepted = async {
                let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
                Ok::<_, io::Error>((listener.accept().await?.0, permit))
            } => accepted,
            _ = stop.changed() => break,
        };
        match accepted {
            Ok((stream, permit)) => {
                let (mover, mut moves) = mpsc::channel(1);
                let node = node.clone();
                let history = history.clone();
                let mut stop = stop.clone();
                let mut connection = match acceptor.clone() {
                    None => serve(node, history, stream, scope, stop, mover).boxed(),
                    Some(acceptor) => Box::pin(async move {
                        let stream = tokio::select! {
                            stream = handshake(&node, acceptor, stream) => stream,
                            _ = stop.changed() => return,
                        };
                        match stream {
                            Ok(stream) => {
                                serve(node, history, stream, scope, stop, mover).boxed().await;
                            }
                            Err(error) => tracing::debug!(%error, "a TLS handshake failed"),
                        }
                    }),
                };
                boxed::spawn(async move {
                    let mut moved = JoinSet::new();
                    tokio::select! {
                        () = &mut connection => {}
                        Some(threads) = moves.recv() => drop(moved.spawn_on(connection, &threads)),
                    }
                    moved.join_next().await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "accepting an admin connection failed");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    let permit_count = u32::try_from(max_connections).unwrap_or(u32::MAX);
    let _ = tokio::time::timeout(STOP_TIMEOUT, permits.acquire_many(permit_count)).await;
}

/// Runs the TLS handshake on the transfer threads, so that a flood of handshakes does not delay the health checks.
async fn handshake(
    node: &NodeState,
    acceptor: TlsAcceptor,
    stream: TcpStream,
) -> io::Result<Box<TlsStream<TcpStream>>> {
    // Nagle's algorithm would delay the last of several short records.
    stream.set_nodelay(true)?;
    let timeout = node.limits().header_timeout;
    let task = async move { tls::handshake(&acceptor, stream, timeout).await };
    transfer_threads::handle()?.spawn(task).await?
}

async fn serve(
    node: Arc<NodeState>,
    history: Arc<StatsHistory>,
    stream: impl Transport + Send + 'static,
    scope: ListenerScope,
    mut stop: watch::Receiver<bool>,
    mover: ConnectionMover,
) {
    let peer = stream.tcp().peer_addr().ok().map(|peer| peer.ip());
    let pulse = Arc::new(ActivityCounter::default());
    let service_pulse = pulse.clone();
    // Duplicate the file descriptor for use at shutdown, because hyper takes the socket and does not return it.
    let socket = stream.tcp().as_fd().try_clone_to_owned().ok();
    // It also limits the idle time between requests.
    let header_timeout = match scope {
        ListenerScope::AdminTls => node.limits().header_timeout,
        ListenerScope::Admin | ListenerScope::Monitor => HEADER_TIMEOUT,
    };
    let state = node.clone();
    let service_stop = stop.clone();
    let service = service_fn(move |mut request| {
        let node = node.clone();
        let history = history.clone();
        request.extensions_mut().insert(service_pulse.clone());
        request.extensions_mut().insert(import_link::StopSignal(service_stop.clone()));
        request.extensions_mut().insert(mover.clone());
        async move { Ok::<_, Infallible>(api::answer(node, history, scope, request, peer).await) }
    });
    let connection = Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = std::pin::pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => Ok(result),
        () = wait_until_idle(&pulse, || tokio::time::sleep(IDLE_TIMEOUT)) => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(HEADER_TIMEOUT, connection).await
        }
        _ = stop.changed() => {
            connection.as_mut().graceful_shutdown();
            if let Some(socket) = &socket {
                // Make closing the socket send a TCP reset. The client of an unfinished response then gets an error, even if the process
                // exits before this task ends.
                set_reset_on_close(socket.as_fd(), true);
            }
            let result = tokio::time::timeout(STOP_TIMEOUT, connection).await;
            if let (Some(socket), Ok(_)) = (&socket, &result) {
                set_reset_on_close(socket.as_fd(), false);
                state.deliveries.add(socket.as_fd());
            }
            result
        }
    };
    match result {
        Ok(Err(error)) => tracing::debug!(%error, "an admin connection ended early"),
        Err(_) => tracing::debug!(
            "an admin connection was closed because it did not end in time at shutdown"
        ),
        Ok(Ok(())) => {}
    }
}
