//! Reports copies that members gained or lost to the catalogue, in batches.
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::catalogue::{Holders, Op};
use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::node::agreement::leader::LeaderClient;

/// Capacity of the queue for reports of gained and lost copies. Excess reports are dropped. A lost copy is reported again when a reader
/// fails to find it.
const MAX_QUEUED_REPORTS: usize = 16_384;
/// Maximum number of gained or lost copies that one Raft command reports.
const MAX_BATCH: usize = 2048;
/// How long reports of gained and lost copies are collected into one batch.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// The delay before a failed report is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What happened to a member's copy of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CopyChange {
    Gained,
    /// The copy was evicted.
    Lost,
    Damaged,
}

/// A report that a member has gained or lost its copy of an object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CopyReport {
    node: RaftId,
    object: ObjectId,
    change: CopyChange,
}

/// Queues reports of gained, lost and damaged copies for the catalogue. Drops a report if the queue is full.
#[derive(Debug, Clone)]
pub(crate) struct CopyReporter(mpsc::Sender<CopyReport>);

impl CopyReporter {
    pub(crate) fn new() -> (Self, mpsc::Receiver<CopyReport>) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REPORTS);
        (Self(sender), receiver)
    }

    pub(crate) fn report_gained(&self, node: RaftId, object: ObjectId) {
        let _ = self.0.try_send(CopyReport { node, object, change: CopyChange::Gained });
    }

    pub(crate) fn report_lost(&self, node: RaftId, object: ObjectId) {
        let _ = self.0.try_send(CopyReport { node, object, change: CopyChange::Lost });
    }

    pub(crate) fn report_damaged(&self, node: RaftId, object: ObjectId) {
        let _ = self.0.try_send(CopyReport { node, object, change: CopyChange::Damaged });
    }
}

/// Sends reports to the catalogue until the node stops.
pub(crate) async fn run(leader: Weak<LeaderClient>, mut reports: mpsc::Receiver<CopyReport>) {
    let mut batch = Vec::new();
    while reports.recv_many(&mut batch, MAX_BATCH).await > 0 {
        tokio::time::sleep(BATCH_DELAY).await;
        while batch.len() < MAX_BATCH {
            let Ok(report) = reports.try_recv() else { break };
            batch.push(report);
        }
        for holders in group_by_member(&batch) {
            // Reports are retried until the log has them, because a copy that the catalogue does not list is of no use.
            while let Some(leader) = leader.upgrade() {
                match leader.propose(Op::Holders(holders.clone())).await {
                    Ok(_) | Err(ClusterError::Stopped { .. } | ClusterError::Config { .. }) => {
                        break;
                    }
                    Err(error) => {
                        tracing::debug!(%error, "changes of copies could not be reported; trying again");
                    }
                }
                drop(leader);
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        batch.clear();
    }
}

/// Groups `batch` into one command per member, keeping the latest report for each copy.
fn group_by_member(batch: &[CopyReport]) -> Vec<Holders> {
    let mut latest_changes: BTreeMap<(RaftId, ObjectId), CopyChange> = BTreeMap::new();
    for CopyReport { node, object, change } in batch {
        let latest_change = latest_changes.entry((*node, *object)).or_insert(*change);
        // A member cannot find its damaged copy afterwards, and so also reports it as lost. Keep the damage report, because only damaged
        // copies are repaired.
        if (*latest_change, *change) != (CopyChange::Damaged, CopyChange::Lost) {
            *latest_change = *change;
        }
    }
    let mut by_node: BTreeMap<RaftId, Holders> = BTreeMap::new();
    for ((node, object), change) in latest_changes {
        let holders = by_node.entry(node).or_insert_with(|| Holders {
            node,
            gained: Vec::new(),
            lost: Vec::new(),
            damaged: Vec::new(),
        });
        match change {
            CopyChange::Gained => holders.gained.push(object),
            CopyChange::Lost => holders.lost.push(object),
            CopyChange::Damaged => holders.damaged.push(object),
        }
    }
    by_node.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_report_about_a_copy_wins() {
        let object = |serial| ObjectId { node: 1, serial };
        let news = |node, serial, fate| CopyReport { node, object: object(serial), change: fate };
        let reports = group_by_member(&[
            news(2, 1, CopyChange::Gained),
            news(1, 1, CopyChange::Gained),
            news(2, 1, CopyChange::Lost),
            news(2, 2, CopyChange::Gained),
            news(2, 3, CopyChange::Damaged),
            news(2, 3, CopyChange::Lost),
            news(2, 4, CopyChange::Damaged),
            news(2, 4, CopyChange::Gained),
        ]);
        assert_eq!(reports.len(), 2);
        assert_eq!((reports[0].node, &reports[0].gained), (1, &vec![object(1)]));
        assert_eq!(
            (&reports[1].gained, &reports[1].lost),
            (&vec![object(2), object(4)], &vec![object(1)])
        );
        assert_eq!(reports[1].damaged, [object(3)]);
    }
}
