//! Transfers snapshots between members. Raft is notified only when a snapshot has arrived completely.
use std::sync::{Arc, Weak};

use bytes::Bytes;
use crossbeam_channel::Sender;
use raft::prelude::Message;

use crate::catalogue::{Catalogue, SnapshotWriter, Verified};
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::node::peers::directory::Peers;
use crate::node::peers::methods;
use crate::node::threads::applier::ApplierTask;
use crate::node::threads::driver::TICK;
use crate::node::threads::inbox::{DriverInput, InboxSender};
use crate::store::{BoxFuture, StoreError};
use crate::transfer::{ChunkSource, SnapshotMark, SnapshotStore, Transfers};

/// Serves snapshots to peers. Each snapshot captures the catalogue (the replicated state) at the moment of the request.
pub(crate) struct SnapshotProvider {
    pub(crate) tasks: Sender<ApplierTask>,
}

impl std::fmt::Debug for SnapshotProvider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SnapshotProvider")
    }
}

impl SnapshotStore for SnapshotProvider {
    fn open(
        &self,
        index: u64,
    ) -> BoxFuture<'_, Result<Option<(SnapshotMark, Box<dyn ChunkSource>)>, StoreError>> {
        let tasks = self.tasks.clone();
        Box::pin(async move {
            let writer = tokio::task::spawn_blocking(move || capture_snapshot(&tasks))
                .await
                .map_err(|error| store_error("freezing the catalogue", error))?
                .map_err(|error| store_error("freezing the catalogue", error))?;
            let mark = writer.mark();
            if mark.index < index {
                // This node had applied `index` when it offered the snapshot, but a restart can leave it behind that index.
                return Ok(None);
            }
            let mark = SnapshotMark { index: mark.index, term: mark.term, len: None };
            Ok(Some((mark, Box::new(SnapshotChunks(Some(writer))) as Box<dyn ChunkSource>)))
        })
    }
}

fn store_error(
    what: &'static str,
    error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> StoreError {
    StoreError::Failed { what, source: error.into() }
}

fn capture_snapshot(tasks: &Sender<ApplierTask>) -> Result<SnapshotWriter, ClusterError> {
    let stopped_error = || ClusterError::Stopped { reason: "is being stopped".to_owned() };
    let (reply_tx, reply_rx) = crossbeam_channel::bounded(1);
    tasks.send(ApplierTask::CaptureSnapshot(reply_tx)).map_err(|_| stopped_error())?;
    reply_rx.recv().map_err(|_| stopped_error())?
}

/// Streams a snapshot as chunks, which the `SnapshotWriter` produces on blocking threads. Holds `None` once the stream has ended.
struct SnapshotChunks(Option<SnapshotWriter>);

impl ChunkSource for SnapshotChunks {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            let Some(mut writer) = self.0.take() else { return Ok(None) };
            let read_task = tokio::task::spawn_blocking(move || {
                let chunk = writer.next_chunk();
                (writer, chunk)
            });
            let (writer, chunk) =
                read_task.await.map_err(|error| store_error("reading a snapshot", error))?;
            let chunk = chunk.map_err(|error| store_error("reading a snapshot", error))?;
            if chunk.is_some() {
                self.0 = Some(writer);
            }
            Ok(chunk)
        })
    }
}

/// Fetches the snapshots that a leader offers.
pub(crate) struct SnapshotFetcher {
    pub(crate) peers: Arc<Peers>,
    pub(crate) transfers: Transfers,
    pub(crate) raft_inbox: InboxSender,
}

/// Fetches the snapshot that `message` announces, and hands both to Raft's thread.
pub(crate) async fn fetch(fetcher: Weak<SnapshotFetcher>, message: Message) {
    let Some(fetcher) = fetcher.upgrade() else { return };
    let peer = message.from;
    let index = message.get_snapshot().get_metadata().index;
    // Fetch on a separate task to catch panics. The Raft thread must always learn that the fetch has ended, or it would never start
    // another.
    let task_result = tokio::spawn(pull(fetcher.clone(), peer, index)).await;
    let fetch_result = task_result.unwrap_or_else(|error| {
        Err(ClusterError::Catalogue { act: "received", reason: error.to_string() })
    });
    let snapshot = match fetch_result {
        Ok(snapshot) => Some(snapshot),
        Err(error) => {
            tracing::warn!(%error, peer, index, "a snapshot could not be fetched; the leader will offer it again");
            let timeout = std::time::Duration::from_secs(1);
            let call = fetcher.peers.call(peer, methods::SNAPSHOT_FAILED, Bytes::new(), timeout);
            let _ = call.await;
            None
        }
    };
    // Retry while the Raft thread's queue is full. Only one snapshot is fetched at a time, so these retries cannot pile up.
    let mut input = DriverInput::Snapshot(Box::new((message, snapshot)));
    while let Err(rejected_input) = fetcher.raft_inbox.try_put(input) {
        let Some(rejected_input) = rejected_input else { return };
        input = rejected_input;
        tokio::time::sleep(TICK).await;
    }
}

async fn pull(
    fetcher: Arc<SnapshotFetcher>,
    peer: RaftId,
    index: u64,
) -> Result<Verified, ClusterError> {
    let mut pull = fetcher.transfers.pull_snapshot(peer, index).await?;
    let catalogue: Catalogue = fetcher.peers.catalogue.clone();
    let (sender, chunks) = crossbeam_channel::bounded::<Bytes>(16);
    let write_task = tokio::task::spawn_blocking(move || {
        let mut reader = catalogue.receive()?;
        for chunk in chunks {
            reader.write(&chunk)?;
        }
        reader.finish()
    });
    while let Some(chunk) = pull.next_chunk().await? {
        let sender = sender.clone();
        // On a thread that may block, because the writer may be waiting for the disk.
        let sent = tokio::task::spawn_blocking(move || sender.send(chunk)).await;
        if !matches!(sent, Ok(Ok(()))) {
            break;
        }
    }
    drop(sender);
    write_task
        .await
        .map_err(|error| ClusterError::Catalogue { act: "received", reason: error.to_string() })?
}
