//! The admin listener: metrics, health, statistics, objects, and the settings that can change at run time.
//!
//! It shares only the node's state with the network threads, so monitoring does not slow down clients.
//! The monitoring listener (`--monitor`) is the same server with only the health checks and the metrics.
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
mod verify;
mod warm;

use std::convert::Infallible;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

use self::api::ListenerScope;
use self::export::ConnectionMover;
use self::history::StatsHistory;
use self::limits::{ACCEPT_RETRY_DELAY, BUFFER_BYTES, HEADER_TIMEOUT, MAX_CONNECTIONS};
use self::pulse::{ActivityCounter, wait_until_idle};
pub(crate) use self::starting::StartupAdmin;
use crate::boxed;
use crate::deliveries::set_reset_on_close;
use crate::state::NodeState;

/// How long open admin connections may take to finish once the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// An admin connection is closed if its [`ActivityCounter`] does not grow for this long, which disconnects clients that never read.
/// Streamed responses count as activity when the client reads, and long-running requests on a timer. The timeout is longer than any metrics
/// scrape.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);

/// The running admin listener, and the monitoring listener if there is one.
#[derive(Debug)]
pub(crate) struct AdminServer {
    stop_sender: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl AdminServer {
    /// Starts accepting connections. Each listener has a separate connection limit, so clients of `monitor` cannot lock out an operator.
    pub(crate) fn start(
        node: &Arc<NodeState>,
        admin: TcpListener,
        monitor: Option<TcpListener>,
    ) -> Self {
        let (stop_sender, stop_receiver) = watch::channel(false);
        boxed::spawn(ticker::run(node.clone(), stop_receiver.clone()));
        boxed::spawn(cache_watch::watch_files(node.clone(), stop_receiver.clone()));
        boxed::spawn(cache_watch::watch_disk(node.clone(), stop_receiver.clone()));
        let history = Arc::new(StatsHistory::default());
        boxed::spawn(history::run(node.clone(), history.clone(), stop_receiver.clone()));
        let spawn = |listener, scope| {
            boxed::spawn(accept(
                node.clone(),
                history.clone(),
                listener,
                scope,
                stop_receiver.clone(),
            ))
        };
        let mut tasks = vec![spawn(admin, ListenerScope::Admin)];
        tasks.extend(monitor.map(|listener| spawn(listener, ListenerScope::Monitor)));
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
    mut stop: watch::Receiver<bool>,
) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = tokio::select! {
            accepted = async {
                let permit = permits.clone().acquire_owned().await.map_err(std::io::Error::other)?;
                Ok::<_, std::io::Error>((listener.accept().await?.0, permit))
            } => accepted,
            _ = stop.changed() => break,
        };
        match accepted {
            Ok((stream, permit)) => {
                let (mover, mut moves) = mpsc::channel(1);
                let mut connection = Box::pin(serve(
                    node.clone(),
                    history.clone(),
                    stream,
                    scope,
                    stop.clone(),
                    mover,
                ));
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
    let permit_count = u32::try_from(MAX_CONNECTIONS).unwrap_or(u32::MAX);
    let _ = tokio::time::timeout(STOP_TIMEOUT, permits.acquire_many(permit_count)).await;
}

async fn serve(
    node: Arc<NodeState>,
    history: Arc<StatsHistory>,
    stream: TcpStream,
    scope: ListenerScope,
    mut stop: watch::Receiver<bool>,
    mover: ConnectionMover,
) {
    let peer = stream.peer_addr().ok().map(|peer| peer.ip());
    let pulse = Arc::new(ActivityCounter::default());
    let service_pulse = pulse.clone();
    // Duplicate the file descriptor for use at shutdown, because hyper takes the socket and does not return it.
    let socket = stream.as_fd().try_clone_to_owned().ok();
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
        .header_read_timeout(HEADER_TIMEOUT)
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
