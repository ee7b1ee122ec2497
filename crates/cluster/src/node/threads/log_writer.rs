//! The log's thread. It gathers all waiting entries, writes them together and flushes once.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_channel::{Receiver, Sender};
use raft::prelude::{HardState, Message};

use crate::consensus::Persist;
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::log::{Batch, LogMark, LogStore};
use crate::net::Lane;
use crate::node::threads::progress::RaftProgress;
use crate::node::threads::wake::ThreadWaker;

/// Number of entries at which a write batch stops accepting more.
const MAX_BATCH: usize = 4096;
/// The size in bytes at which a write batch stops accepting more entries.
const MAX_BATCH_BYTES: usize = 8 << 20;

/// A job for the thread that writes the Raft log. Jobs run in order.
pub(crate) enum LogJob {
    /// Write and flush log entries and Raft state, then send the messages that had to wait until they were durable.
    Persist(Persist),
    /// Install a snapshot: wait on the channel until the state machine has installed it, then reset the log to the snapshot's position.
    Install(Persist, Receiver<Result<(), ClusterError>>),
    /// Compact the log up to this position.
    Compact(LogMark),
    /// End the thread.
    Stop,
}

/// Sends Raft messages.
pub(crate) trait Outbox: Send {
    /// Sends a message or drops it. Raft repeats lost messages.
    fn send(&self, message: Message);
    /// Closes the connection on which `peer` has sent an invalid Raft message.
    fn refused(&self, peer: RaftId, lane: Lane, reason: &dyn std::fmt::Display);
}

/// The state of the thread that writes the Raft log to disk.
pub(crate) struct LogWriter {
    pub(crate) log: Box<dyn LogStore>,
    pub(crate) outbox: Box<dyn Outbox>,
    /// The sequence number ([`Persist::number`]) of the last write that is durable.
    pub(crate) persisted_number: Arc<AtomicU64>,
    pub(crate) raft_waker: ThreadWaker,
    /// Where this thread publishes the log's statistics.
    pub(crate) progress: Arc<RaftProgress>,
}

impl LogWriter {
    /// Runs the thread's loop until it is told to stop. An error means that the disk has failed and the node must stop.
    pub(crate) fn run(mut self, jobs: &Receiver<LogJob>) -> Result<(), ClusterError> {
        let mut next_job = None;
        loop {
            let Some(job) = next_job.take().or_else(|| jobs.recv().ok()) else { return Ok(()) };
            match job {
                LogJob::Persist(first) => next_job = self.persist(first, jobs)?,
                LogJob::Install(persist, install_result) => {
                    install_result.recv().map_err(|_| stopped_error())??;
                    self.write(persist)?;
                }
                LogJob::Compact(mark) => self.log.compact(&mark)?,
                LogJob::Stop => return Ok(()),
            }
            self.progress.set_log_stats(self.log.stats());
        }
    }

    /// Writes `first` and the queued writes that follow it as one batch. Returns a job that was dequeued but could not join the batch, if
    /// any.
    fn persist(
        &mut self,
        first: Persist,
        jobs: &Receiver<LogJob>,
    ) -> Result<Option<LogJob>, ClusterError> {
        let mut batch = first;
        let mut next_job = None;
        let mut bytes = bytes_of(&batch);
        while batch.entries.len() < MAX_BATCH && bytes < MAX_BATCH_BYTES {
            match jobs.try_recv() {
                // Merge only contiguous writes, because an entry must not overwrite another entry of the same batch.
                Ok(LogJob::Persist(persist)) if is_contiguous(&batch, &persist) => {
                    bytes += bytes_of(&persist);
                    extend_batch(&mut batch, persist);
                }
                Ok(job) => {
                    next_job = Some(job);
                    break;
                }
                Err(_) => break,
            }
        }
        self.write(batch)?;
        Ok(next_job)
    }

    fn write(&mut self, persist: Persist) -> Result<(), ClusterError> {
        if !persist.is_empty() {
            let snapshot = persist.snapshot.as_ref().map(LogMark::of);
            let batch = Batch {
                entries: &persist.entries,
                hard_state: persist.hard_state.as_ref(),
                snapshot: snapshot.as_ref(),
            };
            let _synced = self.log.append(batch)?;
        }
        self.persisted_number.store(persist.number, Ordering::Release);
        for message in persist.messages {
            self.outbox.send(message);
        }
        self.raft_waker.wake();
        Ok(())
    }
}

fn bytes_of(persist: &Persist) -> usize {
    persist.entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum()
}

fn is_contiguous(batch: &Persist, next: &Persist) -> bool {
    match (batch.entries.last(), next.entries.first()) {
        (Some(last), Some(first)) => first.index == last.index + 1,
        _ => true,
    }
}

fn extend_batch(batch: &mut Persist, next: Persist) {
    let Persist { number, mut entries, hard_state, mut messages, snapshot: _ } = next;
    batch.number = number;
    batch.entries.append(&mut entries);
    batch.hard_state = hard_state.or_else(|| batch.hard_state.take());
    batch.messages.append(&mut messages);
}

fn stopped_error() -> ClusterError {
    ClusterError::Stopped { reason: "is being stopped".to_owned() }
}

/// Queues jobs for the thread that writes the Raft log.
#[derive(Debug, Clone)]
pub(crate) struct LogJobSender(pub(crate) Sender<LogJob>);

impl LogJobSender {
    /// Queues a job for the log thread. Blocks while the queue is full, so that a stalled disk also stalls Raft.
    pub(crate) fn send(&self, job: LogJob) -> Result<(), ClusterError> {
        self.0.send(job).map_err(|_| stopped_error())
    }
}

/// Returns the Raft hard state of a new cluster's first member: term 1, no vote, and the initial state at index 1 committed.
pub(crate) fn first_hard_state() -> HardState {
    HardState { term: 1, commit: 1, ..HardState::default() }
}

#[cfg(test)]
mod tests;
