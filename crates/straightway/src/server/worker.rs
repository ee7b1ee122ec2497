//! Network threads. Each runs its own event loop, and serves cache hits without writing to state shared with other threads.
use std::io;
use std::net::TcpStream as StdTcpStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio_rustls::TlsAcceptor;

use super::clock::{SweepOutcome, ThreadClock};
use super::pool::{ConnectionRegistration, WorkerConnections};
use super::socket::ClientSocket;
use super::{connection, http2, proxy_protocol, tls};
use crate::counters::bump;
use crate::http::exchange::Exchange;
use crate::state::NodeState;

/// The capacity of each network thread's queue of accepted connections.
const QUEUED_CONNECTIONS: usize = 64;

/// An accepted connection on its way to a network thread. `permit` counts it against the connection limit.
pub(super) struct AcceptedConnection {
    pub(super) stream: StdTcpStream,
    pub(super) permit: OwnedSemaphorePermit,
    /// Whether the connection begins with a TLS handshake.
    pub(super) is_encrypted: bool,
    pub(super) is_s3: bool,
}

/// A running network thread.
#[derive(Debug)]
pub(crate) struct NetworkThread {
    pub(super) queue: mpsc::Sender<AcceptedConnection>,
    clock: Arc<ThreadClock>,
    done_rx: Option<oneshot::Receiver<()>>,
    thread: Option<JoinHandle<()>>,
}

impl NetworkThread {
    /// Starts network thread number `index`. It ends once `stop` changes and its connections are finished, or once
    /// `stop`'s sender is gone.
    pub(super) fn start(
        index: usize,
        node: Arc<NodeState>,
        tls: Option<TlsAcceptor>,
        stop: watch::Receiver<StopCommand>,
    ) -> io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread()
            .on_thread_start(straightway_cache::use_long_time_slice)
            .enable_all()
            .build()?;
        node.first_runtime.get_or_init(|| runtime.handle().clone());
        let (queue, incoming) = mpsc::channel(QUEUED_CONNECTIONS);
        let (done_tx, done_rx) = oneshot::channel();
        let clock = Arc::new(ThreadClock::new());
        let thread_clock = clock.clone();
        let thread = std::thread::Builder::new().name(format!("net-{index}")).spawn(move || {
            if let Err(error) = straightway_cache::run_promptly() {
                tracing::debug!(%error, "a network thread has no shorter time slice");
            }
            let pool = Arc::new(WorkerConnections::new(
                index,
                node,
                tls,
                connection::builder(),
                thread_clock,
            ));
            runtime.block_on(run(pool, incoming, stop));
            // Drop the runtime before reporting that the thread has finished, so that its remaining tasks release their sockets and cache
            // pins.
            drop(runtime);
            let _ = done_tx.send(());
        })?;
        Ok(Self { queue, clock, done_rx: Some(done_rx), thread: Some(thread) })
    }

    /// Reads the thread's coarse clock, and makes the thread advance it soon, even if it is idle.
    pub(super) fn probe_clock_ms(&self) -> u64 {
        let now_ms = self.clock.now_ms.load(Ordering::Relaxed);
        self.clock.resume();
        now_ms
    }

    /// Waits for the thread to end.
    pub(super) async fn join(mut self) {
        if let Some(done_rx) = self.done_rx.take() {
            let _ = done_rx.await;
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Tells the network threads whether and how to shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopCommand {
    /// Keep running.
    Run,
    /// Finish the requests in progress, then stop.
    Drain,
    /// Stop immediately, closing all open connections.
    Abort,
}

async fn run(
    pool: Arc<WorkerConnections>,
    mut incoming: mpsc::Receiver<AcceptedConnection>,
    mut stop: watch::Receiver<StopCommand>,
) {
    let sweep_task = tokio::spawn(sweep_periodically(pool.clone()));
    loop {
        tokio::select! {
            connection = incoming.recv() => match connection {
                Some(connection) => adopt(&pool, connection),
                None => break,
            },
            changed = stop.changed() => {
                if changed.is_err() || *stop.borrow() != StopCommand::Run {
                    break;
                }
            }
        }
    }
    incoming.close();
    while let Ok(connection) = incoming.try_recv() {
        adopt(&pool, connection);
    }
    pool.wake_all();
    let wait_for_drain = async {
        pool.wait_until_empty().await;
        // Also wait for the proxy's cache writes, which run on this thread and can continue after their clients have received the last
        // byte.
        if let Some(proxy) = pool.node.proxy() {
            proxy.wait_for_pending_writes().await;
        }
    };
    tokio::pin!(wait_for_drain);
    loop {
        tokio::select! {
            () = &mut wait_for_drain => break,
            changed = stop.changed() => {
                if changed.is_err() || *stop.borrow() == StopCommand::Abort {
                    break;
                }
            }
        }
    }
    sweep_task.abort();
}

async fn sweep_periodically(pool: Arc<WorkerConnections>) {
    pool.clock.run(|now_ms| sweep(&pool, now_ms)).await;
}

/// Checks every connection for timeouts. Runs several times within the shortest timeout.
fn sweep(pool: &WorkerConnections, now_ms: u64) -> SweepOutcome {
    // Read the limits on every sweep, because a configuration reload may change them.
    let limits = pool.node.limits();
    let shortest_timeout = limits.header_timeout.min(limits.idle_timeout).min(limits.send_timeout);
    let interval =
        (shortest_timeout / 8).clamp(Duration::from_millis(5), Duration::from_millis(250));
    let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(250);
    pool.node.thread_counters(pool.index).top_urls.tick(now_ms);
    let open_exchanges = pool.open_exchanges.lock();
    for exchange in open_exchanges.values() {
        exchange.check_timeouts(now_ms, interval_ms);
    }
    SweepOutcome { has_connections: !open_exchanges.is_empty(), interval }
}

fn adopt(pool: &Arc<WorkerConnections>, accepted: AcceptedConnection) {
    let AcceptedConnection { stream, permit, is_encrypted, is_s3 } = accepted;
    let stream = match TcpStream::from_std(stream) {
        Ok(stream) => stream,
        Err(error) => {
            tracing::warn!(%error, "a connection could not be taken over");
            return;
        }
    };
    // Disable Nagle's algorithm, which would hold a small response back until the client's delayed ACK arrives.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a connection went away at once");
        return;
    }
    // The clock of an idle thread is seconds behind, which would count against this connection's timeouts.
    let now_ms = pool.clock.advance();
    pool.node.thread_counters(pool.index).top_urls.tick(now_ms);
    pool.clock.resume();
    let peer = stream.peer_addr().ok();
    let exchange =
        Exchange::new(pool.node.clone(), pool.index, pool.clock.now_ms.clone(), is_encrypted, peer);
    let exchange = Arc::new(exchange.with_s3(is_s3));
    let registration =
        ConnectionRegistration::for_connection(pool.clone(), exchange.clone(), permit);
    tokio::spawn(async move {
        drive(&registration.pool, stream, exchange).await;
        drop(registration);
    });
}

async fn drive(pool: &Arc<WorkerConnections>, mut stream: TcpStream, exchange: Arc<Exchange>) {
    if let Err(error) = proxy_protocol::admit(&mut stream, &exchange).await {
        proxy_protocol::log_refusal(&stream, &error);
        return;
    }
    let Some(acceptor) = pool.tls.as_ref().filter(|_| exchange.is_encrypted()) else {
        return connection::serve(pool, stream, &exchange).await;
    };
    // The handshake needs its own timer, because the periodic timeout check does not cover it.
    let timeout = exchange.node().limits().header_timeout;
    // Box the handshake future, so that its memory is freed when the handshake ends.
    let stream = match Box::pin(tls::handshake(acceptor, stream, timeout)).await {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(%error, "a TLS handshake failed");
            bump(&exchange.counters().tls_failures, 1);
            return;
        }
    };
    if stream.get_ref().1.alpn_protocol() == Some(tls::ALPN_HTTP2) {
        Box::pin(http2::serve(pool, ClientSocket::new(stream, exchange.clone()), exchange)).await;
    } else {
        connection::serve(pool, stream, &exchange).await;
    }
}
