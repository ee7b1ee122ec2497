//! [`EvictedVersions`]: frees the room that the records of evicted versions take in the ledger.
use std::sync::Arc;

use straightway_ledger::{Action, Command};
use straightway_mirrors::ArtifactName;
use straightway_proxy::clock::now_ms;

use crate::error::KeepError;
use crate::inventory::RecordRemoval;
use crate::keep::{Keeps, versions_of};
use crate::ledger::{Requester, SiteLedger};
use crate::proxy_slot::ProxySlot;
use crate::search::Finder;

/// Forgets evicted versions, every hour and when an import lacks room.
#[derive(Debug)]
pub(crate) struct EvictedVersions {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    finder: Arc<Finder>,
}

impl EvictedVersions {
    pub(crate) fn new(keeps: &Keeps, finder: &Arc<Finder>) -> Self {
        Self { ledger: keeps.ledger.clone(), proxy: keeps.proxy.clone(), finder: finder.clone() }
    }

    /// Removes a version's record from the ledger once all its files have been evicted. Skips versions that are protected from eviction,
    /// and versions whose origin has no route. Removes nothing while a member is unreachable.
    pub(super) async fn forget(&self) -> Result<(), KeepError> {
        let ledger = &self.ledger;
        for kind in self.proxy.routes().kinds() {
            let as_of = ledger.read().position().clone();
            if versions_of(&ledger.read(), &ArtifactName::all(kind)).all(|(_, item)| item.is_held())
            {
                continue;
            }
            let (unused_records, missing_members) =
                self.finder.with_inventory(move |inventory| inventory.unused_records(kind)).await?;
            let items: Vec<_> = unused_records.iter().flat_map(RecordRemoval::items).collect();
            if missing_members.is_empty() && !items.is_empty() {
                ledger
                    .commit(
                        Requester::default().stamp(now_ms()),
                        Action::Commit(None, Command::Forget { items, as_of }),
                    )
                    .await?;
            }
        }
        Ok(())
    }
}
