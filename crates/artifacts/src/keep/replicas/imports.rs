//! Tells an import on which members its files have room.
use std::ops::Range;
use std::sync::Arc;

use straightway_ledger::File;
use straightway_proxy::transfer::{Holder, ImportPlacement, TransferError};
use tokio::task::spawn_blocking;

use super::replicator::Replicator;
use crate::cluster::ClusterLink;
use crate::placement::{Placement, Presence, WantedStems};
use crate::units::human_bytes;

/// The places of one import's files. Other commands do not change them while it runs.
#[derive(Debug)]
struct ImportPlaces {
    cluster: Arc<dyn ClusterLink>,
    kept: Arc<Placement>,
    unkept: Placement,
}

impl Replicator {
    /// Places kept and leased files as their replicas are. Each of the `unkept` ones gets one place, in the room that those leave.
    pub(in crate::keep) async fn import_placement(
        &self,
        unkept: Vec<File>,
    ) -> Result<Box<dyn ImportPlacement>, TransferError> {
        let unkept = if unkept.is_empty() {
            Placement::default()
        } else {
            self.place_unkept(unkept).await?
        };
        Ok(Box::new(ImportPlaces { cluster: self.cluster.clone(), kept: self.placement(), unkept }))
    }

    async fn place_unkept(&self, files: Vec<File>) -> Result<Placement, TransferError> {
        self.exchange_offers().await;
        let mut voters = self.voters();
        voters.retain(|voter| voter.presence == Presence::Answering);
        for voter in &mut voters {
            voter.capacity.bytes = self.unkept_capacity(voter.id);
        }
        let placing = spawn_blocking(move || {
            let mut wanted = WantedStems::default();
            wanted.add(&files, false);
            Placement::new(wanted, voters, 1)
        });
        let placement = placing.await.map_err(|_| TransferError::Interrupted)?;
        if placement.unplaced_bytes > 0 {
            return Err(TransferError::NoRoom(format!(
                "the voters that answer have no room for {} of the import beside their kept files; release keeps, add voters, or raise --size",
                human_bytes(placement.unplaced_bytes)
            )));
        }
        Ok(placement)
    }
}

impl ImportPlacement for ImportPlaces {
    fn holders(&self, stem: &str, bytes: Range<u64>) -> Option<Vec<Holder>> {
        let placements = [&self.unkept, &*self.kept];
        let ids = placements.iter().find_map(|placement| placement.holders_of_all(stem, &bytes))?;
        let holder = |id| if id == self.cluster.id() { Holder::Here } else { Holder::Member(id) };
        Some(ids.into_iter().filter(|id| self.cluster.answers(*id)).map(holder).collect())
    }
}
