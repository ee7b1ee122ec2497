//! Sockets: the data listeners, the network threads behind them, and how they stop.
//!
//! One thread accepts connections and distributes them round-robin to the network threads, each of which runs its own event loop. This
//! module handles TCP, TLS and hyper, and leaves the meaning of requests to [`crate::http`].
mod ack;
mod backlog;
mod clock;
mod connection;
mod cork;
pub(crate) mod drain;
mod http2;
mod http2_closing;
mod http2_socket;
pub(crate) mod inherited;
pub(crate) mod listen;
mod pace;
mod pool;
mod proxy_protocol;
mod socket;
pub mod tls;
pub(crate) mod transport;
pub(crate) mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use straightway_cache::DiskWatch;
use straightway_cluster::timer::next_check;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout_at;
use tokio_rustls::TlsAcceptor;

use self::listen::DataListener;
use self::worker::{AcceptedConnection, NetworkThread, StopCommand};
use crate::state::NodeState;

/// The interval at which the disk stall detector is run, so that it notices a stall even if no request is waiting for the disk.
const DISK_TICK_INTERVAL: Duration = Duration::from_millis(250);

/// The running server for client traffic: the accept loops and the network threads.
#[derive(Debug)]
pub(crate) struct DataServer {
    node: Arc<NodeState>,
    stop_tx: watch::Sender<StopCommand>,
    /// The accept loops, and the task that monitors closed connections with undelivered data. They all end when shutdown begins.
    tasks: JoinSet<()>,
    workers: Vec<NetworkThread>,
}

impl DataServer {
    /// Starts the network threads and begins to accept.
    pub(crate) fn start(
        node: &Arc<NodeState>,
        listeners: Vec<DataListener>,
        tls: Option<&TlsAcceptor>,
        thread_count: usize,
    ) -> io::Result<Self> {
        let (stop_tx, stop_rx) = watch::channel(StopCommand::Run);
        let workers = (0..thread_count.max(1))
            .map(|index| NetworkThread::start(index, node.clone(), tls.cloned(), stop_rx.clone()))
            .collect::<io::Result<Vec<_>>>()?;
        let queues: Arc<[mpsc::Sender<AcceptedConnection>]> =
            workers.iter().map(|worker| worker.queue.clone()).collect();
        let mut tasks = JoinSet::new();
        for listener in listeners {
            tasks.spawn(listen::accept(listener, queues.clone(), node.clone(), stop_rx.clone()));
        }
        tokio::spawn(tick_disk_watch(node.storage.disk_watch().clone(), stop_rx.clone()));
        tasks.spawn(sweep_lingering_sockets(node.clone(), stop_rx));
        Ok(Self { node: node.clone(), stop_tx, tasks, workers })
    }

    /// Returns each network thread's clock, for the watchdog. A clock that has not advanced between two calls indicates a hung thread.
    pub(crate) fn thread_clocks(&self) -> Vec<u64> {
        self.workers.iter().map(NetworkThread::probe_clock_ms).collect()
    }

    /// Stops accepting, waits up to the drain timeout for running requests, then closes the remaining connections. Meanwhile, an idle
    /// connection stays open for `reuse_grace` in case its client sends another request.
    pub(crate) async fn stop(mut self, reuse_grace: Duration) {
        self.node.start_draining(reuse_grace);
        let _ = self.stop_tx.send(StopCommand::Drain);
        while self.tasks.join_next().await.is_some() {}
        let workers = std::mem::take(&mut self.workers);
        let join_workers = async {
            for worker in workers {
                worker.join().await;
            }
        };
        tokio::pin!(join_workers);
        if tokio::time::timeout(self.node.limits().drain_timeout, &mut join_workers).await.is_err()
        {
            tracing::warn!(
                open = self.node.http_stats().connections_open(),
                "requests were cut off at the drain limit"
            );
            let _ = self.stop_tx.send(StopCommand::Abort);
            join_workers.await;
        }
    }
}

/// Periodically runs the disk stall detector. Continues until the sender of `stop` is dropped, because a disk can also stall during
/// shutdown.
async fn tick_disk_watch(disk_watch: DiskWatch, mut stop: watch::Receiver<StopCommand>) {
    while !matches!(timeout_at(next_check(DISK_TICK_INTERVAL), stop.changed()).await, Ok(Err(_))) {
        disk_watch.tick();
    }
}

async fn sweep_lingering_sockets(node: Arc<NodeState>, mut stop: watch::Receiver<StopCommand>) {
    let send_timeout = || node.limits().send_timeout;
    tokio::select! {
        () = node.deliveries.sweep(send_timeout) => {}
        _ = stop.changed() => {}
    }
}

/// Whether an address can be reached from this machine only.
pub(crate) fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}
