//! The state of Raft's thread, published for the rest of the member.
use parking_lot::Mutex;
use raft::prelude::ConfState;
use tokio::sync::watch;

use crate::consensus::Leadership;
use crate::ids::RaftId;
use crate::log::LogStats;

/// Raft's leadership, replication progress and log statistics, published for other threads to read.
#[derive(Debug)]
pub(crate) struct RaftProgress {
    leadership: watch::Sender<Leadership>,
    detail: Mutex<ProgressDetail>,
    log_stats: Mutex<LogStats>,
}

/// A copy of Raft's commit index, log start, replication progress and membership.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProgressDetail {
    pub(crate) commit_index: u64,
    /// The index of the first entry in the Raft log.
    pub(crate) first_log_index: u64,
    /// Each member's replication progress as the leader sees it: `(member ID, matched index, recently active)`.
    pub(crate) members: Vec<(RaftId, u64, bool)>,
    /// The current Raft membership: voters and learners.
    pub(crate) conf_state: ConfState,
}

impl RaftProgress {
    pub(crate) fn new() -> Self {
        Self {
            leadership: watch::Sender::new(Leadership::default()),
            detail: Mutex::default(),
            log_stats: Mutex::default(),
        }
    }

    pub(crate) fn set_leadership(&self, leadership: Leadership) {
        self.leadership.send_replace(leadership);
    }

    pub(crate) fn set_detail(&self, detail: ProgressDetail) {
        *self.detail.lock() = detail;
    }

    pub(crate) fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(crate) fn detail(&self) -> ProgressDetail {
        self.detail.lock().clone()
    }

    pub(crate) fn set_log_stats(&self, log_stats: LogStats) {
        *self.log_stats.lock() = log_stats;
    }

    pub(crate) fn log_stats(&self) -> LogStats {
        *self.log_stats.lock()
    }
}
