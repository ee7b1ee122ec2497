//! Frees the space taken by leftover copies of the files that a command is about to store. The copies come from earlier imports and
//! downloads.
//!
//! The command's lease protects those copies from eviction on every member, but the replica assignment does not count them. A small member
//! could therefore lack room for its assigned files, or evict a file that the command skipped as already stored.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use straightway_ledger::{File, LeasePhase};
use straightway_proxy::keep::Replica;

use super::calls::MemberCalls;
use super::lease::CommandLease;
use super::leases::Leases;
use super::members::{MemberCaches, split_into_batches};
use super::replicas::{ReplicaListing, Replicator, is_complete, lease_name};
use crate::cluster::{MEMBER_CALL_TIMEOUT, MemberCall};
use crate::error::KeepError;
use crate::ledger::SiteLedger;
use crate::placement::{Placement, extent_at};

/// How to treat a partly stored body that an earlier import or download has left behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IncompleteBodyPolicy {
    /// Drop the partial body, because the new import contains the whole file anyway.
    Drop,
    /// Move the stored slices to their assigned members, because a download fetches only the missing slices.
    Move,
}

/// Drops or moves the copies that earlier commands have left of leased files.
#[derive(Debug)]
pub(crate) struct Leftovers {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) members: Arc<MemberCaches>,
    pub(super) calls: Arc<MemberCalls>,
    pub(super) leases: Arc<Leases>,
    pub(super) replicator: Option<Arc<Replicator>>,
}

impl Leftovers {
    /// Cleans up leftover copies of the files that a command is about to store. `lease` lists those files. Drops orphaned slices, and moves
    /// each stored body to the members assigned to store it. Files that are already kept (protected from eviction) are not moved.
    ///
    /// # Errors
    /// The cluster cannot take a change now.
    pub(crate) async fn clear(
        &self,
        lease: &CommandLease,
        incomplete_bodies: IncompleteBodyPolicy,
    ) -> Result<(), KeepError> {
        self.drop_leased_strays(lease).await;
        let Some(replicator) = &self.replicator else { return Ok(()) };
        let stems = self.stems_to_move(lease, &replicator.placement());
        let member_count = self.ledger.cluster().map_or(0, |cluster| cluster.members().len());
        let mut other_members = replicator.other_members();
        let mut must_move = false;
        for stems in split_into_batches(&stems) {
            let change_before = self.last_change_if_sole_lease();
            for census in replicator.list_replicas(&mut other_members, stems).await {
                // Drop incomplete bodies only if all members responded and no other command has run since the listing began. An unreachable
                // member or another command may have the missing slices.
                let is_ledger_unchanged =
                    change_before.is_some() && change_before == self.last_change_if_sole_lease();
                if incomplete_bodies == IncompleteBodyPolicy::Drop
                    && census.0.len() == member_count
                    && is_ledger_unchanged
                {
                    self.drop_incomplete(&census).await;
                }
                must_move |= has_misplaced_parts(&census);
            }
        }
        if must_move {
            self.leases.extend(lease, LeasePhase::Copying, Vec::new()).await?;
            replicator.run_rounds(Some(&[lease_name(lease.id)]), None).await;
        }
        Ok(())
    }

    /// Asks all members to free the orphaned slices (body slices without stored headers) of the leased files.
    async fn drop_leased_strays(&self, lease: &CommandLease) {
        let slice_len = self.ledger.responses.slice_len();
        let stems: Vec<_> = {
            let ledger = self.ledger.read();
            let Some(lease) = ledger.leases().get(&lease.id) else { return };
            let sliced_bodies =
                lease.files().flat_map(File::keys).filter(|(_, bytes)| *bytes > slice_len);
            sliced_bodies.map(|(stem, _)| stem.to_string()).collect()
        };
        for stems in split_into_batches(&stems) {
            let call_member = |member| {
                self.calls.call(member, MemberCall::DropStrays(stems.to_vec()), MEMBER_CALL_TIMEOUT)
            };
            if join_all(self.members.reachable_members().into_iter().map(call_member))
                .await
                .iter()
                .any(Result::is_err)
            {
                return;
            }
        }
    }

    /// Returns the sequence number of the last ledger change, or `None` unless exactly one lease (the caller's) exists. Two equal numbers
    /// show that no other command ran in between.
    fn last_change_if_sole_lease(&self) -> Option<u64> {
        let ledger = self.ledger.read();
        (ledger.leases().len() == 1).then(|| ledger.last_change_number())
    }

    /// Returns the key prefixes of the files in `lease` that may have to move to their assigned members. Excludes files that background
    /// replication already handles, and files that `placement` does not consider worth moving.
    fn stems_to_move(&self, lease: &CommandLease, placement: &Placement) -> Vec<String> {
        let ledger = self.ledger.read();
        let Some(lease) = ledger.leases().get(&lease.id) else { return Vec::new() };
        let bodies = lease.files().flat_map(File::keys).filter(|(stem, _)| {
            placement.is_worth_moving(stem)
                && placement.stems.get(*stem).is_some_and(|placed_stem| !placed_stem.is_replicated)
        });
        let stems: BTreeSet<_> = bodies.map(|(stem, _)| stem.to_string()).collect();
        stems.into_iter().collect()
    }

    async fn drop_incomplete(&self, census: &ReplicaListing) {
        let mut versions = census.versions();
        versions.retain(|sources| !is_complete(sources));
        for (member, replica) in versions.concat() {
            let parts: Vec<_> = present_parts(replica).collect();
            self.calls.drop_parts_at(member, replica, &parts).await;
        }
    }
}

fn has_misplaced_parts(census: &ReplicaListing) -> bool {
    census.0.values().any(|holding| {
        holding.replicas.iter().filter(|replica| replica.len > 0).any(|replica| {
            present_parts(replica).any(|part| {
                extent_at(&holding.duties, replica.placement_offset(part)) == Some(false)
            })
        })
    })
}

fn present_parts(replica: &Replica) -> impl Iterator<Item = u64> {
    replica.parts().filter(|part| replica.has(*part))
}
