//! Passes committed entries from the Raft thread to the applying thread, and defers new append messages while the backlog is full.
use crossbeam_channel::TrySendError;
use raft::prelude::{Message, MessageType};

use super::RaftDriver;
use crate::error::ClusterError;
use crate::net::{Held, Lane};
use crate::node::threads::applier::ApplierTask;

/// Maximum number of entry batches that are normally queued for the applying thread. The queue itself is larger (`APPLIER_QUEUE_CAPACITY`).
/// The extra slots are for snapshot tasks and for [`RaftDriver::send_after_backlog`], which queues the whole backlog at once.
const MAX_QUEUED_BATCHES: usize = 8;
/// Maximum number of append messages that are deferred while the backlog is full. A leader never has this many unacknowledged messages in
/// flight, so the limit is only a safeguard.
const MAX_DEFERRED_APPENDS: usize = 1024;

impl RaftDriver {
    /// Sends batches of committed entries to the thread that applies them, until none is left or [`MAX_QUEUED_BATCHES`] tasks are queued.
    pub(super) fn feed_applier(&mut self) {
        let backlog = &mut self.state.backlog;
        while !backlog.is_empty() && self.applier_tasks.len() < MAX_QUEUED_BATCHES {
            if let Err(
                TrySendError::Full(ApplierTask::Apply(rejected_batch))
                | TrySendError::Disconnected(ApplierTask::Apply(rejected_batch)),
            ) = self.applier_tasks.try_send(ApplierTask::Apply(backlog.take()))
            {
                return backlog.requeue(rejected_batch);
            }
        }
    }

    /// Sends the whole backlog of committed entries to the applying thread, followed by `task`. Blocks while that thread's queue is full.
    pub(super) fn send_after_backlog(&mut self, task: ApplierTask) -> Result<(), ClusterError> {
        let stopped_error = || ClusterError::Stopped { reason: "is being stopped".to_owned() };
        while !self.state.backlog.is_empty() {
            let batch = self.state.backlog.take();
            self.applier_tasks.send(ApplierTask::Apply(batch)).map_err(|_| stopped_error())?;
        }
        self.applier_tasks.send(task).map_err(|_| stopped_error())
    }

    /// Defers a leader's append message if the backlog of unapplied entries is full. Hands the message back if it can be handled now.
    /// `permit` is the message's share of the sender's memory budget, and is not released while the message is deferred. This slows the
    /// leader's appends without blocking votes and heartbeats.
    pub(super) fn defer_if_backlog_full(
        &mut self,
        lane: Lane,
        message: Box<Message>,
        permit: Held,
    ) -> Option<(Box<Message>, Held)> {
        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        let must_wait = self.state.backlog.is_full() || !self.state.deferred_appends.is_empty();
        if !(is_append && must_wait) {
            return Some((message, permit));
        }
        // Drop the message if too many are already deferred. Raft resends lost messages.
        if self.state.deferred_appends.len() < MAX_DEFERRED_APPENDS {
            self.state.deferred_appends.push_back((lane, message, permit));
        }
        None
    }

    /// Passes the deferred append messages to Raft, unless the backlog of unapplied entries is still full.
    pub(super) fn step_deferred_appends(&mut self) -> Result<(), ClusterError> {
        while !self.state.backlog.is_full() {
            let Some((lane, message, permit)) = self.state.deferred_appends.pop_front() else {
                break;
            };
            self.step(lane, *message)?;
            drop(permit);
        }
        Ok(())
    }
}
