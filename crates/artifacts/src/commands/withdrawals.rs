//! Notes in the records which files their service has withdrawn.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::{Action, ChangeStamp, Item, Precondition, RepositoryId};
use straightway_mirrors::record::RecordReason;
use straightway_proxy::clock::now_ms;
use straightway_proxy::{Route, WithdrawalChange};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::records::LedgerAdditions;
use crate::cluster::LedgerSyncState;
use crate::keep::Keeps;
use crate::ledger::{Requester, SiteLedger, mirror_of};
use crate::package::withdrawals::WITHDRAWN_WARNING;

/// How long a mirror waits for the note. A note that is lost is made again after the service's next answer.
const NOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// Commits the withdrawals that the mirrors find.
#[derive(Debug)]
pub(crate) struct WithdrawalRecorder {
    ledger: Arc<SiteLedger>,
    /// Held while a withdrawal is committed.
    turn: Arc<Mutex<()>>,
}

impl WithdrawalRecorder {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self { ledger: keeps.ledger.clone(), turn: Arc::default() }
    }

    /// Commits `changes` to the records of the mirror `route`, one package at a time.
    pub(crate) async fn record(self: Arc<Self>, route: Arc<Route>, changes: Vec<WithdrawalChange>) {
        let note = async move {
            let turn = self.turn.clone().lock_owned().await;
            let runtime = self.ledger.runtime.clone();
            let commit = runtime.spawn(async move {
                let _turn = turn;
                self.commit_withdrawals(&route, &changes).await;
            });
            drop(commit.await);
        };
        let _ = timeout(NOTE_TIMEOUT, note).await;
    }

    async fn commit_withdrawals(&self, route: &Arc<Route>, changes: &[WithdrawalChange]) {
        let is_current = self.ledger.sync_state() == LedgerSyncState::Current;
        let Some(mirror) = mirror_of(route).filter(|_| is_current) else { return };
        let mut by_version = BTreeMap::<_, Vec<_>>::new();
        for change in changes {
            let repository = RepositoryId::new(mirror.clone(), &change.repository);
            by_version.entry(repository.version(&*change.version)).or_default().push(change);
        }
        let mut additions = LedgerAdditions::default();
        let mut news = BTreeMap::new();
        for (id, changes) in by_version {
            let ledger = self.ledger.read();
            for old_record in ledger.item(&id).into_iter().flat_map(Item::records) {
                let mut record = old_record.clone();
                for change in changes.iter().filter(|change| change.index == old_record.index) {
                    let file = record.files.iter_mut().find(|file| file.name == change.file);
                    if let Some(file) = file.filter(|file| file.is_withdrawn != change.is_withdrawn)
                    {
                        file.is_withdrawn = change.is_withdrawn;
                        *news.entry(old_record.name()).or_insert(false) |= change.is_withdrawn;
                    }
                }
                if record != old_record {
                    // The ledger keeps a stronger reason. The precondition yields to an `rm`.
                    additions.add_record(&ledger, route, record, RecordReason::Kept);
                    additions.preconditions.push(Precondition::Item(id.clone()));
                }
            }
        }
        if news.is_empty() {
            return;
        }
        let stamp = ChangeStamp { note: None, ..Requester::default().stamp(now_ms()) };
        let action = Action::Commit(None, additions.into_command());
        if let Err(error) = self.ledger.commit(stamp, action).await {
            tracing::warn!(%error, "the ledger cannot note a withdrawal, so the version may stay the default");
        }
        for (name, is_withdrawn) in news {
            if is_withdrawn {
                tracing::warn!(%name, "{WITHDRAWN_WARNING}");
            } else {
                tracing::info!(%name, "the service lists a withdrawn version again");
            }
        }
    }
}
