//! Frees the space that leftovers of earlier imports and downloads occupy under the stems (key prefixes) of a new lease.
//!
//! The lease protects those bytes wherever they lie, but the placement does not count them. A small member would thus have no room for
//! its share, or would evict a file that the command has skipped.
use std::collections::BTreeSet;

use straightway_ledger::{File, LeasePhase};
use straightway_proxy::keep::Replica;

use super::lease::CommandLease;
use super::members::batches;
use super::replicas::{StemCensus, is_whole, lease_name};
use super::service::Keeps;
use crate::error::KeepError;
use crate::placement::{Placement, at_offset};

/// How to treat a partly stored body that an earlier import or download has left behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IncompleteBodies {
    /// Drop the body, because an import brings all slices anyway.
    Drop,
    /// Move the stored slices to their assigned members, because a download fetches only the missing slices.
    Move,
}

impl Keeps {
    /// Cleans up earlier copies of the leased files: drops orphaned slices, and moves stored bodies to their assigned members. Files that
    /// are already kept are not moved.
    ///
    /// # Errors
    /// The cluster cannot take a change now.
    pub(crate) async fn clear_leftovers(
        &self,
        lease: &CommandLease,
        incomplete: IncompleteBodies,
    ) -> Result<(), KeepError> {
        self.drop_leased_strays(lease).await;
        let Some(replicas) = &self.replicas else { return Ok(()) };
        let stems = self.newly_placed(lease, &replicas.placement());
        let members = self.cluster().map_or(0, |cluster| cluster.members().len());
        let mut others = replicas.others();
        let mut must_move = false;
        for stems in batches(&stems) {
            let before = self.change_with_one_lease();
            for census in replicas.census(&mut others, stems).await {
                // An absent member or another command may have the missing slices, and that command may have ended since the census.
                let is_undisturbed = before.is_some() && before == self.change_with_one_lease();
                if incomplete == IncompleteBodies::Drop
                    && census.0.len() == members
                    && is_undisturbed
                {
                    self.drop_incomplete(&census).await;
                }
                must_move |= has_misplaced_parts(&census);
            }
        }
        if must_move {
            self.extend_lease(lease, LeasePhase::Copying, Vec::new()).await?;
            replicas.rounds(Some(&[lease_name(lease.id)]), None).await;
        }
        Ok(())
    }

    /// Returns the sequence number of the last ledger change, if the caller's lease is the only one. Returns `None` if another command is
    /// running.
    fn change_with_one_lease(&self) -> Option<u64> {
        let ledger = self.ledger.copy.read();
        (ledger.leases().len() == 1).then(|| ledger.number())
    }

    /// Returns the stems (key prefixes) of the leased bodies that are worth moving, but that background replication does not handle yet.
    fn newly_placed(&self, lease: &CommandLease, placement: &Placement) -> Vec<String> {
        let ledger = self.ledger.copy.read();
        let Some(lease) = ledger.leases().get(&lease.id) else { return Vec::new() };
        let bodies = lease.files().flat_map(File::keys).filter(|(stem, _)| {
            placement.is_worth_moving(stem)
                && placement.stems.get(*stem).is_some_and(|placed| !placed.is_replicated)
        });
        let stems: BTreeSet<_> = bodies.map(|(stem, _)| stem.to_string()).collect();
        stems.into_iter().collect()
    }

    async fn drop_incomplete(&self, census: &StemCensus) {
        let mut versions = census.versions();
        versions.retain(|sources| !is_whole(sources));
        for (member, replica) in versions.concat() {
            let parts: Vec<_> = held_parts(replica).collect();
            self.drop_parts_at(member, replica, &parts).await;
        }
    }
}

fn has_misplaced_parts(census: &StemCensus) -> bool {
    census.0.values().any(|holding| {
        holding.replicas.iter().filter(|replica| replica.len > 0).any(|replica| {
            held_parts(replica)
                .any(|part| at_offset(&holding.duties, replica.place_of(part)) == Some(false))
        })
    })
}

fn held_parts(replica: &Replica) -> impl Iterator<Item = u64> {
    replica.parts().filter(|part| replica.has(*part))
}
