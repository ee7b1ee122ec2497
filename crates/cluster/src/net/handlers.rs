//! The handlers for requests from peers: RPCs, object and snapshot transfers, and join requests.
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use iroh::endpoint::{RecvStream, SendStream};

use super::join_service::JoinService;
use crate::ids::RaftId;
use crate::store::BoxFuture;

/// Handles RPCs from other members.
pub trait Service: fmt::Debug + Send + Sync + 'static {
    /// Handles one RPC. The future is dropped when the RPC times out or `peer` is removed from the cluster.
    fn call<'a>(
        &'a self,
        peer: RaftId,
        method: &'a str,
        payload: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, String>>;
}

/// Handles the streams that peers open on the bulk connection, which carries objects and snapshots.
pub trait BulkHandler: fmt::Debug + Send + Sync + 'static {
    /// Serves one object or snapshot transfer that `peer` has opened. The future completes when the transfer ends.
    fn serve(&self, peer: RaftId, send: SendStream, receive: RecvStream) -> BoxFuture<'_, ()>;
}

/// The handlers to which the network passes incoming RPCs, transfers and join requests.
#[derive(Debug, Clone)]
pub struct Handlers {
    /// Handles RPCs.
    pub service: Arc<dyn Service>,
    /// Serves object and snapshot transfers.
    pub bulk: Arc<dyn BulkHandler>,
    /// Admits nodes that join.
    pub join: Arc<dyn JoinService>,
}
