//! [`KeepCommitter`]: the last step of each command that adds files.
use std::collections::BTreeSet;
use std::sync::Arc;

use straightway_ledger::{Command, File, LedgerError, TagChanges, Text};
use straightway_proxy::clock::now_ms;

use super::records::LedgerAdditions;
use crate::error::KeepError;
use crate::keep::messages::{KeepList, KeepSummary};
use crate::keep::{CommandLease, KeepStatus, Keeps, Leases, StoredFiles};
use crate::ledger::SiteLedger;

/// Where a command has got the tags that it adds.
#[derive(Debug, Clone, Copy)]
pub(super) enum TagSource {
    /// The bundle assigns them, wherever they lead now.
    Bundle,
    /// The command has read them, so they yield to a command that moves them meanwhile.
    Mirror,
}

/// Replicates a command's leased files, and commits them to the ledger.
#[derive(Debug)]
pub(crate) struct KeepCommitter {
    ledger: Arc<SiteLedger>,
    files: Arc<StoredFiles>,
    leases: Arc<Leases>,
    status: Arc<KeepStatus>,
}

impl KeepCommitter {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            files: keeps.files.clone(),
            leases: keeps.leases.clone(),
            status: keeps.status.clone(),
        }
    }

    /// Finishes a command that adds files: ensures that the files are stored and replicated, and commits `additions` to the ledger.
    /// `keys_with_bodies` has the keys of the files whose bodies must be in the cache. Returns the created keeps.
    pub(super) async fn commit_with_lease(
        &self,
        lease: &mut CommandLease,
        mut additions: LedgerAdditions,
        source: TagSource,
        keys_with_bodies: &BTreeSet<Text>,
    ) -> Result<KeepList, KeepError> {
        let files: Vec<&File> =
            additions.entries.iter().flat_map(|addition| &addition.files).collect();
        let shortages = lease
            .renew_during(self.leases.lease_and_replicate(
                lease,
                &files,
                &keys_with_bodies.iter().collect(),
            ))
            .await?;
        let holds = || {
            additions
                .entries
                .iter()
                .filter_map(|addition| Some((addition.hold.as_ref()?, &addition.files)))
        };
        let new_keeps: Vec<_> = holds()
            .map(|(hold, files)| (hold.name.clone(), shortages.worst(files.iter())))
            .collect();
        let mut time_ms = now_ms();
        if holds().any(|(hold, _)| hold.length_ms.is_some()) {
            let clocks_ms = self.ledger.member_clocks_ms().await;
            time_ms = clocks_ms.get(clocks_ms.len() / 2).copied().unwrap_or(time_ms);
        }
        let note = std::mem::take(&mut additions.note);
        let mut command = additions.into_command();
        self.ledger.read().spare_own_holds(&mut command, time_ms);
        let tags = match source {
            TagSource::Bundle => lease.commit(time_ms, command, note).await?,
            TagSource::Mirror => match self.commit_keep(lease, time_ms, command.clone()).await {
                // An earlier keep of the version may just have ended with its tags, which the next attempt sets.
                Err(KeepError::Ledger(LedgerError::Gone(_))) => {
                    self.commit_keep(lease, time_ms, command).await?
                }
                outcome => outcome?,
            },
        };
        self.files.update_shortages().await;
        let keeps = new_keeps.into_iter().filter_map(|(name, shortage)| {
            Some(KeepSummary { shortage, ..self.status.find(&name)? })
        });
        Ok(KeepList { keeps: keeps.collect(), tags, warnings: Vec::new() })
    }

    async fn commit_keep(
        &self,
        lease: &mut CommandLease,
        time_ms: u64,
        mut command: Command,
    ) -> Result<TagChanges, KeepError> {
        let note = self.ledger.read().drop_stale_tags(&mut command, lease.id.0);
        lease.commit(time_ms, command, note).await
    }
}
