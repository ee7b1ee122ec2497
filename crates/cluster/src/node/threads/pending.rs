//! Commands of this node that are proposed and not applied yet.
//!
//! The proposing node learns a command's outcome from its own state machine, not from the leader. Its response to the client therefore
//! agrees with the data that it serves, whichever leader appended the command.
use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::catalogue::{Outcome, RequestId, SOFT_PURGE_BOOT, limits};
use crate::error::ClusterError;
use crate::ids::RaftId;

/// Maximum distance between the serial numbers of the oldest and newest pending commands. The state machine remembers only a limited number
/// of outcomes. The distance must stay below that number, so that a retried command is recognised as a duplicate.
const MAX_SERIAL_SPAN: u64 = 1024;
const _: () = assert!(MAX_SERIAL_SPAN <= limits::IN_FLIGHT);

/// The result of a command.
#[derive(Debug)]
pub(crate) struct CompletedCommand {
    /// The command's index in the log.
    pub(crate) index: u64,
    /// The command's outcome.
    pub(crate) outcome: Outcome,
}

/// The commands that this node has proposed but not yet applied, by serial number.
#[derive(Debug)]
pub(crate) struct PendingCommands {
    node: RaftId,
    boot: u64,
    waiters: Mutex<CommandWaiters>,
}

#[derive(Debug, Default)]
struct CommandWaiters {
    last_serial: u64,
    senders: BTreeMap<u64, oneshot::Sender<CompletedCommand>>,
}

impl PendingCommands {
    pub(crate) fn new(node: RaftId, boot: u64) -> Self {
        Self { node, boot, waiters: Mutex::default() }
    }

    /// Registers a new command. Returns its request ID and a receiver for its outcome. [`PendingCommands::unregister`] unregisters the
    /// command.
    pub(crate) fn register(
        &self,
    ) -> Result<(RequestId, oneshot::Receiver<CompletedCommand>), ClusterError> {
        let mut waiters = self.waiters.lock();
        let serial = waiters.last_serial + 1;
        let oldest_serial = waiters.senders.keys().next().copied().unwrap_or(serial);
        if serial - oldest_serial >= MAX_SERIAL_SPAN {
            return Err(ClusterError::Busy { what: "the queue of changes" });
        }
        waiters.last_serial = serial;
        let (sender, receiver) = oneshot::channel();
        waiters.senders.insert(serial, sender);
        Ok((RequestId { node: self.node, boot: self.boot, serial }, receiver))
    }

    pub(crate) fn unregister(&self, request: RequestId) {
        self.waiters.lock().senders.remove(&request.serial);
    }

    /// Delivers an applied command's outcome to its local proposer, if there is one. Most commands come from other nodes.
    pub(crate) fn complete(&self, mut request: RequestId, index: u64, outcome: Outcome) {
        if request.boot == SOFT_PURGE_BOOT {
            request.boot = self.boot;
            request.serial ^= self.boot.reverse_bits();
        }
        if request.node != self.node || request.boot != self.boot {
            return;
        }
        if let Some(sender) = self.waiters.lock().senders.remove(&request.serial) {
            // Ignore a send error, because the proposer may have stopped waiting.
            let _ = sender.send(CompletedCommand { index, outcome });
        }
    }
}

/// Marks a request ID as that of a soft purge, by replacing its restart counter `boot` with [`SOFT_PURGE_BOOT`]. The real counter is mixed
/// into the high bits of `serial`, so that a purge from before a restart is not mistaken for a current request.
pub(crate) fn to_soft_purge_id(request: RequestId) -> RequestId {
    RequestId {
        boot: SOFT_PURGE_BOOT,
        serial: request.serial ^ request.boot.reverse_bits(),
        ..request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ones_own_commands_settle_and_their_number_is_bounded() {
        let pending = PendingCommands::new(3, 7);
        let (first, mut waiting) = pending.register().unwrap();
        pending.complete(RequestId { node: 4, ..first }, 5, Outcome::Done);
        pending.complete(RequestId { boot: 6, ..first }, 5, Outcome::Done);
        pending.complete(to_soft_purge_id(RequestId { boot: 6, ..first }), 5, Outcome::Done);
        assert!(waiting.try_recv().is_err());
        pending.complete(first, 9, Outcome::Removed(true));
        assert_eq!(waiting.try_recv().unwrap().index, 9);
        let many: Vec<_> = (0..MAX_SERIAL_SPAN).map(|_| pending.register().unwrap()).collect();
        assert!(matches!(pending.register(), Err(ClusterError::Busy { .. })));
        pending.unregister(many[0].0);
        assert!(pending.register().is_ok());
    }
}
