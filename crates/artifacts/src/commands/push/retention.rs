//! [`Retainer`]: applies `keep_last` after a push.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::RepositoryId;
use tokio::time::timeout;

use crate::commands::prune::Pruner;
use crate::ledger::Requester;

/// How long the answer to a push waits for the room of older builds. containerd gives up after 30 seconds.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Retainer {
    pruner: Arc<Pruner>,
    /// The repositories whose turn has not come yet.
    waiting: parking_lot::Mutex<BTreeSet<RepositoryId>>,
    /// Each run scans the caches.
    turn: tokio::sync::Mutex<()>,
}

impl Retainer {
    pub(super) fn new(pruner: Arc<Pruner>) -> Self {
        Self { pruner, waiting: parking_lot::Mutex::default(), turn: tokio::sync::Mutex::default() }
    }

    /// Removes the older builds of `repository`. That goes on if this returns first, or is cancelled. The next push makes up for a failure.
    pub(super) async fn apply(
        self: &Arc<Self>,
        repository: RepositoryId,
        keep_last: usize,
        requester: &Requester,
    ) {
        if !self.waiting.lock().insert(repository.clone()) {
            return;
        }
        let retainer = self.clone();
        let requester = requester.clone();
        let pruning = tokio::spawn(async move {
            let _turn = retainer.turn.lock().await;
            retainer.waiting.lock().remove(&repository);
            let name = repository.name.clone();
            match retainer.pruner.retain(repository, keep_last, &requester).await {
                Ok(report) => {
                    for build in report.versions.iter().filter(|build| build.remove) {
                        tracing::info!(build.name, tags = ?build.tags, "keep_last has removed a build");
                    }
                }
                Err(error) => {
                    tracing::warn!(%name, %error, "keep_last has not removed older builds");
                }
            }
        });
        drop(timeout(WAIT_TIMEOUT, pruning).await);
    }
}
