//! [`RevocationRecorder`]: records revoked credentials in the ledger, so that offline members and disks learn of them later.
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::{self as ledger, Action, Command, Purge};
use straightway_proxy::Revocation;
use straightway_proxy::clock::now_ms;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::cluster::Standing;
use crate::ledger::{Requester, SiteLedger};

/// How long a request whose credentials the origin rejected waits for the revocation to be recorded.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of revocations being committed concurrently.
const MAX_PENDING: usize = 1024;

#[derive(Debug)]
pub(super) struct RevocationRecorder {
    ledger: Arc<SiteLedger>,
    pending: Arc<Semaphore>,
}

impl RevocationRecorder {
    pub(super) fn new(ledger: Arc<SiteLedger>) -> Self {
        Self { ledger, pending: Arc::new(Semaphore::new(MAX_PENDING)) }
    }

    /// Records revoked credentials in the ledger, so that offline members and disks later drop the responses cached for them. Resolves to
    /// `true` if the revocation was committed or needs no record.
    pub(super) fn record(
        &self,
        Revocation { prefixes, ends }: &Revocation,
    ) -> impl Future<Output = bool> + use<'_> {
        let mut revocations = Vec::new();
        for prefix in prefixes.iter().filter(|prefix| self.may_reappear(prefix)) {
            let revocation = |end: &String| ledger::Revocation {
                prefix: prefix.as_str().into(),
                suffix: end.as_str().into(),
            };
            revocations.extend(ends.iter().map(revocation));
        }
        async move { revocations.is_empty() || self.commit(revocations).await }
    }

    /// Whether responses deleted under `prefix` could reappear later. Always true in a cluster. On a standalone node, only responses listed
    /// in the ledger can reappear, when a disk is reconnected.
    fn may_reappear(&self, prefix: &str) -> bool {
        let copy = &self.ledger.copy;
        self.ledger.cluster().is_some()
            || !copy.storage.disks.has_been_alone()
                && copy.read().is_touched_by(&Purge::Prefix(prefix.into()))
    }

    async fn commit(&self, revocations: Vec<ledger::Revocation>) -> bool {
        let place = self.pending.clone().try_acquire_owned().ok();
        let Some(place) = place.filter(|_| self.ledger.standing() == Standing::Current) else {
            return false;
        };
        let ledger = self.ledger.clone();
        let committing = self.ledger.runtime.spawn(async move {
            let _place = place;
            let action = Action::Commit(None, Command::Revoke(revocations));
            let committed = ledger.commit(Requester::default().stamp(now_ms()), action).await;
            committed.inspect_err(|error| tracing::debug!(%error, "a revocation is not recorded"))
        });
        matches!(timeout(RECORD_TIMEOUT, committing).await, Ok(Ok(Ok(_))))
    }
}
