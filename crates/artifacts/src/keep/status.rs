//! [`KeepStatus`]: what is kept, and what is wrong with it, for listings and for health.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::losses::KnownLosses;
use super::messages::{KeepList, KeepLoss, KeepSummary, ReplicaShortage};
use super::replicas::Replicator;
use super::room::{KeepRoom, Remainder};
use super::scrub::Scrubber;
use super::versions::KeptVersions;
use super::views::{items_kept_as, summaries, summary};
use crate::ledger::SiteLedger;

/// How long startup waits for the first scan for lost files.
const FIRST_SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum ledger size at which startup waits for the initial scan for lost files. Scanning a larger ledger would take longer than the
/// timeout, so waiting would be pointless.
const MAX_AWAITED_LEDGER_SIZE: usize = 50_000;

/// Reports on the keeps of a node or its cluster. It changes nothing.
#[derive(Debug)]
pub struct KeepStatus {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) losses: Arc<KnownLosses>,
    pub(super) scrubber: Arc<Scrubber>,
    pub(super) replicator: Option<Arc<Replicator>>,
}

impl KeepStatus {
    /// Returns a report for each keep (a named set of files protected from eviction) that has lost files.
    pub fn losses(&self) -> Vec<KeepLoss> {
        let mut losses = self.losses.all();
        losses.retain(|loss| self.contains(&loss.name));
        losses
    }

    /// Whether [`Self::losses`] may have a name that begins with `prefix`. Allocates nothing.
    pub fn may_have_loss(&self, prefix: &str) -> bool {
        self.losses.has_any_below(prefix)
    }

    /// If a new file with a length among `lens` does not fit, returns the bytes that can be kept at most, and the own names that have such a
    /// file already.
    pub fn room_if_exceeded(&self, lens: &RangeInclusive<u64>) -> Option<(u64, BTreeSet<String>)> {
        let Remainder { free, limit } = self.room().bytes;
        // What a cluster has free is known only as of its last placement.
        let room = if self.replicator.is_some() { limit } else { free };
        if limit == 0 || *lens.start() <= room {
            return None;
        }
        let ledger = self.ledger.read();
        let similar = ledger.items().filter(|(_, item)| {
            item.is_own() && item.files().any(|file| lens.contains(&file.bytes))
        });
        Some((
            room,
            similar.filter_map(|(id, _)| Some(id.repository()?.name.to_string())).collect(),
        ))
    }

    /// Returns the name of each keep (a named set of files protected from eviction) that has too few replicas, with details of the
    /// shortage.
    pub fn shortages(&self) -> Vec<(String, ReplicaShortage)> {
        let shortages = self.all_shortages();
        shortages
            .iter()
            .filter(|(name, _)| self.contains(name))
            .map(|(name, shortage)| (name.clone(), *shortage))
            .collect()
    }

    /// Returns the longest time that any kept object on this node has gone without being verified on disk.
    pub fn oldest_check_age(&self) -> Duration {
        if self.ledger.protects_any() { self.scrubber.oldest_age() } else { Duration::ZERO }
    }

    /// Whether this member has missed changes to the cluster's ledger and must catch up.
    pub fn is_behind(&self) -> bool {
        self.ledger.is_behind()
    }

    /// Returns how much more can be kept. Does not wait.
    pub fn room(&self) -> KeepRoom {
        KeepRoom::of(&self.ledger, self.replicator.as_deref())
    }

    /// Waits briefly for the first scan for lost files, so that a starting node does not report a wrong health status.
    pub async fn wait_for_first_scan(&self) {
        if self.ledger.protects_any() && self.ledger.read().size() <= MAX_AWAITED_LEDGER_SIZE {
            let mut losses = self.losses.local.subscribe();
            drop(timeout(FIRST_SCAN_TIMEOUT, losses.wait_for(Option::is_some)).await);
        }
    }

    /// Returns a view for looking up whether and how long artifacts are kept. Reuse the view for many lookups.
    pub fn versions(&self) -> KeptVersions {
        KeptVersions::new(self.ledger.clone(), self.all_shortages())
    }

    /// Lists all keeps (named sets of files protected from eviction), sorted by name.
    pub fn list(&self) -> KeepList {
        let mut keeps = summaries(self.ledger.read().items().map(|(_, item)| item));
        let shortages = self.all_shortages();
        for keep in &mut keeps {
            keep.shortage = shortages.get(&keep.name).copied();
        }
        KeepList { keeps, ..KeepList::default() }
    }

    /// Returns a summary of the kept version or path with exactly this name. The `shortage` field is not filled in.
    pub(crate) fn find(&self, name: &str) -> Option<KeepSummary> {
        let ledger = self.ledger.read();
        Some(items_kept_as(&ledger, name))
            .filter(|items| !items.is_empty())
            .map(|items| summary(name, &items))
    }

    fn contains(&self, name: &str) -> bool {
        !items_kept_as(&self.ledger.read(), name).is_empty()
    }

    fn all_shortages(&self) -> Arc<BTreeMap<String, ReplicaShortage>> {
        self.replicator.as_ref().map_or_default(|replicator| replicator.shortages())
    }
}
