//! Pass-through transfers, which stream bytes from other members to one reader without storing them locally.
//!
//! A range is fetched in parts, and each part takes a new permit from the limit on concurrent transfers. A slow reader releases its permit
//! until it has caught up, so that it does not block other readers.
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::timeout;

use super::ended::FetchOutcome;
use super::holders::{check_digest, check_received_len, no_holder_error};
use crate::catalogue::ObjectEntry;
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::net::TransferSort;
use crate::node::objects::replicas::Replicas;

/// Number of 64 KiB chunks that are buffered between the network and the client.
const BUFFERED_CHUNKS: usize = 16;
/// The timeout after which the transfer to a client that has stopped reading is ended.
const CLIENT_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// If a client reads nothing for this long, its transfer is paused and gives its concurrency permit to other readers.
const PERMIT_IDLE_TIMEOUT: Duration = Duration::from_millis(50);
/// Number of free chunk slots that the client's buffer needs before the transfer resumes.
const FREE_SLOTS_TO_RESUME: usize = BUFFERED_CHUNKS / 2;
/// Maximum number of bytes fetched before a transfer must queue for a new concurrency permit, so that a long range does not block other
/// readers.
const MAX_BYTES_PER_PERMIT: u64 = 4 << 20;

pub(super) type PassThroughChunks = mpsc::Receiver<Result<Bytes, ClusterError>>;

/// Spawns a task that streams `range` of an object from other members to a client. The task holds the concurrency permit `permit`.
/// `outcome_rx` watches a concurrent fetch of the same object, if any. Once that fetch has stored the object, the stream ends and the
/// client reads the rest locally.
pub(crate) fn spawn_pass_through(
    replicas: &Arc<Replicas>,
    entry: &Arc<ObjectEntry>,
    range: Range<u64>,
    permit: OwnedSemaphorePermit,
    outcome_rx: Option<watch::Receiver<Option<FetchOutcome>>>,
) -> PassThroughChunks {
    let (sender, chunks) = mpsc::channel(BUFFERED_CHUNKS);
    let pass_through = PassThroughTask {
        replicas: replicas.clone(),
        entry: entry.clone(),
        range,
        sender,
        outcome_rx,
    };
    replicas.runtime.spawn(pass_through.run(permit));
    chunks
}

/// A task that streams a byte range from other members to one client without storing it.
struct PassThroughTask {
    replicas: Arc<Replicas>,
    entry: Arc<ObjectEntry>,
    range: Range<u64>,
    sender: mpsc::Sender<Result<Bytes, ClusterError>>,
    /// Reports the outcome of a concurrent fetch of the same object. Once the object is stored, the reader continues from the local store.
    outcome_rx: Option<watch::Receiver<Option<FetchOutcome>>>,
}

impl PassThroughTask {
    async fn run(mut self, _permit: OwnedSemaphorePermit) {
        let mut peers = self.replicas.peers.holders(&self.entry).into_iter();
        let mut peer = peers.next();
        let mut last_error = no_holder_error();
        while !self.range.is_empty() {
            // Wait for space in the client's buffer before taking a transfer permit, so that a slow client does not hold the permit.
            match timeout(CLIENT_STALL_TIMEOUT, self.sender.reserve_many(FREE_SLOTS_TO_RESUME))
                .await
            {
                Ok(Ok(slots)) => drop(slots),
                _ => return,
            }
            if self
                .outcome_rx
                .as_ref()
                .is_some_and(|outcome| *outcome.borrow() == Some(FetchOutcome::Stored))
            {
                return;
            }
            let Some(holder) = peer else {
                if let Some(outcome_rx) = &mut self.outcome_rx {
                    let outcome = tokio::select! {
                        outcome = FetchOutcome::wait_for(outcome_rx) => outcome,
                        () = self.sender.closed() => return,
                    };
                    if outcome == FetchOutcome::Stored {
                        return;
                    }
                }
                let _ = timeout(CLIENT_STALL_TIMEOUT, self.sender.send(Err(last_error))).await;
                return;
            };
            if let Err(error) = self.stream_from(holder).await {
                last_error = error;
                peer = peers.next();
            }
        }
    }

    /// Streams the next part of the range from `peer`, for as long as the client keeps up.
    async fn stream_from(&mut self, peer: RaftId) -> Result<(), ClusterError> {
        let part = self.range.start
            ..self.range.end.min(self.range.start.saturating_add(MAX_BYTES_PER_PERMIT));
        let offset_and_len = (part.start, Some(part.end - part.start));
        let object = self.entry.object;
        let kind = TransferSort::Read;
        let mut pull = self.replicas.transfers.pull(peer, object, offset_and_len, kind).await?;
        check_digest(peer, pull.about(), &self.entry)?;
        while let Some(chunk) = pull.next_chunk().await? {
            // If the client is too slow, drop the chunk and release the transfer permit. The next call fetches the chunk again.
            let Ok(Ok(slot)) = timeout(PERMIT_IDLE_TIMEOUT, self.sender.reserve()).await else {
                return Ok(());
            };
            self.range.start += chunk.len() as u64;
            slot.send(Ok(chunk));
        }
        check_received_len(peer, self.range.start, part.end)
    }
}
