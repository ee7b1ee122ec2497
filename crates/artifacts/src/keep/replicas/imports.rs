//! Assigns an import's files to members that have room for them.
use std::ops::Range;
use std::sync::Arc;

use straightway_ledger::File;
use straightway_proxy::transfer::{Holder, ImportPlacement};
use tokio::task::spawn_blocking;

use super::replicator::Replicator;
use crate::cluster::ClusterLink;
use crate::placement::{Placement, VoterReachability, WantedStems};

/// The assignment of one import's files to members. It is a snapshot, so other commands cannot change it during the import.
#[derive(Debug)]
struct ClusterImportPlacement {
    cluster: Arc<dyn ClusterLink>,
    kept: Arc<Placement>,
    unkept: Placement,
}

impl Replicator {
    /// Decides which members receive an import's files. A file that is protected from eviction goes to the members that must store its
    /// replicas. `unkept` lists the other files. If they all fit in the remaining space, each gets one copy there.
    pub(in crate::keep) async fn import_placement(
        &self,
        unkept: Vec<File>,
    ) -> Box<dyn ImportPlacement> {
        let unkept = self.place_unkept(unkept).await.unwrap_or_default();
        Box::new(ClusterImportPlacement {
            cluster: self.cluster.clone(),
            kept: self.placement(),
            unkept,
        })
    }

    async fn place_unkept(&self, files: Vec<File>) -> Option<Placement> {
        if files.is_empty() {
            return None;
        }
        self.exchange_offers().await;
        let mut voters = self.voters();
        voters.retain(|voter| voter.presence == VoterReachability::Reachable);
        for voter in &mut voters {
            voter.capacity.bytes = self.unkept_capacity(voter.id);
        }
        let place_at_fill = move |quarters: u64| {
            let mut wanted_stems = WantedStems::default();
            wanted_stems.add(&files, false);
            let mut voters = voters.clone();
            for voter in &mut voters {
                voter.capacity.bytes = voter.capacity.bytes / 4 * quarters;
            }
            Placement::new(wanted_stems, voters, 1)
        };
        // Try half of each voter's capacity, then three quarters, and then all of it. A cache starts to evict before it is full, so use the
        // lowest level that fits.
        let find_placement =
            move || (2..=4).map(place_at_fill).find(|placement| placement.unplaced_bytes == 0);
        spawn_blocking(find_placement).await.ok()?
    }
}

impl ImportPlacement for ClusterImportPlacement {
    fn holders(&self, stem: &str, bytes: Range<u64>) -> Option<Vec<Holder>> {
        let placements = [&self.unkept, &*self.kept];
        let ids =
            placements.iter().find_map(|placement| placement.holders_of_range(stem, &bytes))?;
        let holder = |id| if id == self.cluster.id() { Holder::Local } else { Holder::Member(id) };
        Some(ids.into_iter().filter(|id| self.cluster.answers(*id)).map(holder).collect())
    }
}
