//! [`Replacement`]: the published files for which an update brings other bytes.
//!
//! Among replicas with one key, the latest date wins, so a member that missed the write could bring the old bytes back. They are therefore
//! purged through the ledger first. The version keeps its record meanwhile, so its name stays an own one, and a repeated import can finish.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use straightway_ledger::{
    Action, Addition, Command, HoldEnd, Item, ItemId, Ledger, NewHold, Precondition, Purge, Text,
};
use straightway_proxy::clock::now_ms;

use crate::error::KeepError;
use crate::ledger::{Requester, SiteLedger};

#[derive(Default)]
pub(super) struct Replacement {
    /// The versions, each with its name.
    pub(super) versions: BTreeMap<ItemId, String>,
    pub(super) keys: BTreeSet<Text>,
}

impl Replacement {
    /// Takes the old bytes out of the ledger, the leases and all caches. Returns the additions that restore the holds which end with them.
    pub(super) async fn purge(
        &self,
        ledger: &Arc<SiteLedger>,
        requester: &Requester,
    ) -> Result<Vec<Addition>, KeepError> {
        let time_ms = now_ms();
        let mut holds = self.holds(&ledger.read(), time_ms);
        let purges = self
            .keys
            .iter()
            .flat_map(|key| [Purge::Key(key.clone()), Purge::Prefix(format!("{key}#").into())]);
        let command = Command::Purge { purges: purges.collect(), tagged_keys: Vec::new() };
        ledger.commit(requester.stamp(time_ms), Action::Commit(None, command)).await?;
        holds.retain(|addition| !ledger.read().item(&addition.item).is_some_and(Item::is_held));
        Ok(holds)
    }

    /// Whether [`Self::purge`] may break `precondition`.
    pub(super) fn may_break(&self, precondition: &Precondition) -> bool {
        matches!(precondition, Precondition::Hold(id, _) if self.versions.contains_key(id))
    }

    fn holds(&self, ledger: &Ledger, time_ms: u64) -> Vec<Addition> {
        let mut additions = Vec::new();
        for id in self.versions.keys() {
            for hold in ledger.item(id).into_iter().flat_map(Item::holds).cloned() {
                let length_ms = match hold.end {
                    HoldEnd::At { time_ms: end_ms, .. } => Some(end_ms.saturating_sub(time_ms)),
                    HoldEnd::Never => None,
                };
                let hold = NewHold {
                    owner: hold.owner,
                    name: hold.name,
                    typed_names: hold.typed_names,
                    length_ms,
                };
                additions.push(Addition { hold: Some(hold), ..Addition::to(id.clone()) });
            }
        }
        additions
    }
}
