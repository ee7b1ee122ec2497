//! [`RevocationRecorder`]: records revoked credentials in the ledger, so that offline members and disks learn of them later.
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::{self as ledger, Action, Command, Purge};
use straightway_proxy::Revocation;
use straightway_proxy::clock::now_ms;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::cluster::LedgerSyncState;
use crate::ledger::{Requester, SiteLedger};

/// How long a request whose credentials the origin rejected waits for the revocation to be recorded.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of revocations being committed concurrently.
const MAX_PENDING: usize = 1024;

#[derive(Debug)]
pub(super) struct RevocationRecorder {
    ledger: Arc<SiteLedger>,
    commit_permits: Arc<Semaphore>,
}

impl RevocationRecorder {
    pub(super) fn new(ledger: Arc<SiteLedger>) -> Self {
        Self { ledger, commit_permits: Arc::new(Semaphore::new(MAX_PENDING)) }
    }

    /// Records revoked credentials in the ledger, so that offline members and disks later drop the responses cached for them. Resolves to
    /// `true` if the revocation was committed or needs no record.
    pub(super) fn record(
        &self,
        Revocation { prefixes, ends, .. }: &Revocation,
    ) -> impl Future<Output = bool> + use<'_> {
        let mut revocations = Vec::new();
        for prefix in prefixes.iter().filter(|prefix| self.may_reappear(prefix)) {
            let revocation = |suffix: &String| ledger::Revocation {
                prefix: prefix.as_str().into(),
                suffix: suffix.as_str().into(),
            };
            revocations.extend(ends.iter().map(revocation));
        }
        async move { revocations.is_empty() || self.commit(revocations).await }
    }

    /// Whether responses deleted under `prefix` could reappear later. Always true in a cluster. On a standalone node, only responses listed
    /// in the ledger can reappear, when a disk is reconnected.
    fn may_reappear(&self, prefix: &str) -> bool {
        let ledger_copy = &self.ledger.copy;
        self.ledger.cluster().is_some()
            || !ledger_copy.storage.disks.was_always_single_disk()
                && ledger_copy.read().is_touched_by(&Purge::Prefix(prefix.into()))
    }

    async fn commit(&self, revocations: Vec<ledger::Revocation>) -> bool {
        let permit = self.commit_permits.clone().try_acquire_owned().ok();
        let Some(permit) = permit.filter(|_| self.ledger.sync_state() == LedgerSyncState::Current)
        else {
            return false;
        };
        let ledger = self.ledger.clone();
        let commit_task = self.ledger.runtime.spawn(async move {
            let _permit = permit;
            let action = Action::Commit(None, Command::Revoke(revocations));
            let result = ledger.commit(Requester::default().stamp(now_ms()), action).await;
            result.inspect_err(|error| tracing::debug!(%error, "a revocation is not recorded"))
        });
        matches!(timeout(RECORD_TIMEOUT, commit_task).await, Ok(Ok(Ok(_))))
    }
}
