//! The open connections of a network thread.
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use hyper::server::conn::http1::Builder;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::TlsAcceptor;

use super::clock::ThreadClock;
use crate::counters::bump;
use crate::http::exchange::Exchange;
use crate::state::NodeState;

/// The connections of one network thread.
pub(super) struct WorkerConnections {
    pub(super) index: usize,
    pub(super) node: Arc<NodeState>,
    pub(super) tls: Option<TlsAcceptor>,
    pub(super) http1_builder: Builder,
    pub(super) clock: Arc<ThreadClock>,
    pub(super) open_exchanges: Mutex<HashMap<u64, Arc<Exchange>>>,
    /// The number of connections that began as HTTP/1 and currently hold buffers. Idle (parked) connections hold none.
    pub(super) unparked_count: AtomicUsize,
    next_id: AtomicU64,
    emptied: tokio::sync::Notify,
}

impl WorkerConnections {
    pub(super) fn new(
        index: usize,
        node: Arc<NodeState>,
        tls: Option<TlsAcceptor>,
        http1_builder: Builder,
        clock: Arc<ThreadClock>,
    ) -> Self {
        Self {
            index,
            node,
            tls,
            http1_builder,
            clock,
            open_exchanges: Mutex::new(HashMap::new()),
            unparked_count: AtomicUsize::new(0),
            next_id: AtomicU64::new(0),
            emptied: tokio::sync::Notify::new(),
        }
    }

    /// Whether connections may speak HTTP/2.
    pub(super) fn allows_http2(&self) -> bool {
        !self.node.listeners.http1_only
    }

    pub(super) fn wake_all(&self) {
        for exchange in self.open_exchanges.lock().values() {
            exchange.wake();
        }
    }

    /// Resolves when no connection is left.
    pub(super) async fn wait_until_empty(&self) {
        loop {
            let emptied = self.emptied.notified();
            tokio::pin!(emptied);
            emptied.as_mut().enable();
            if self.open_exchanges.lock().is_empty() {
                return;
            }
            emptied.await;
        }
    }
}

/// A guard that keeps a connection or HTTP/2 stream in its worker's table. Dropping it removes the entry and releases the connection
/// permit.
pub(super) struct ConnectionRegistration {
    pub(super) pool: Arc<WorkerConnections>,
    id: u64,
    /// The permit that counts this connection against the connection limit. `None` for an HTTP/2 stream.
    permit: Option<OwnedSemaphorePermit>,
}

impl ConnectionRegistration {
    pub(super) fn for_connection(
        pool: Arc<WorkerConnections>,
        exchange: Arc<Exchange>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        bump(&exchange.counters().connections_accepted, 1);
        let mut registration = Self::for_stream(pool, exchange);
        registration.permit = Some(permit);
        registration
    }

    pub(super) fn for_stream(pool: Arc<WorkerConnections>, exchange: Arc<Exchange>) -> Self {
        let id = pool.next_id.fetch_add(1, Ordering::Relaxed);
        pool.open_exchanges.lock().insert(id, exchange);
        Self { pool, id, permit: None }
    }
}

impl Drop for ConnectionRegistration {
    fn drop(&mut self) {
        let (exchange, is_empty) = {
            let mut open_exchanges = self.pool.open_exchanges.lock();
            (open_exchanges.remove(&self.id), open_exchanges.is_empty())
        };
        // Dropping the exchange counts its last response, which must happen before the connection counts as closed.
        drop(exchange);
        if self.permit.is_some() {
            bump(&self.pool.node.thread_counters(self.pool.index).connections_closed, 1);
        }
        if is_empty {
            self.pool.emptied.notify_waiters();
        }
    }
}
