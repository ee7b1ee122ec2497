//! The replication pass, in which a member fetches the kept data that is assigned to it, and releases its surplus copies once the assigned
//! members have theirs.
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use straightway_ledger::{File, FileParts, Item, Text};
use straightway_proxy::keep::{ReplicaError, StoreError};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::census::{ReplicaListing, ReplicaSources, is_complete};
use super::confirm::lease_name;
use super::exchange::log_listing_error;
use super::replicator::{POLL_TIMEOUT, Replicator, STEM_LOCKS};
use crate::cluster::{MemberAnswer, MemberCall, ReplicationPassReport, try_call};
use crate::keep::members::split_into_batches;
use crate::keep::messages::ReplicaShortage;
use crate::keep::views::{items_kept_as, keep_name};
use crate::ledger::run_detached;
use crate::placement::{Placement, extent_at};

/// How long a listing of the other members' replicas stays valid for deciding to release a local copy. After that, the listed replicas may
/// no longer exist.
const REPLICA_LISTING_TTL: Duration = Duration::from_secs(10);
/// Concurrency limit for the files that a replication pass works on.
const MAX_CONCURRENT_FILES: usize = 16;
/// Sets how far a member may exceed its limit for kept bytes. It stops fetching replicas while
/// `kept_bytes > limit + limit / EXCESS_DIVISOR`.
const EXCESS_DIVISOR: u64 = 8;

/// The shared state for replicating one batch of files, whose replicas were listed together.
struct PassBatch<'a> {
    replicator: &'a Replicator,
    /// The IDs of the other members that have listed their replicas for this batch.
    other_members: &'a [u64],
    /// The members that have flushed their caches since they reported their replicas, so that those replicas are known to be durable.
    /// Filled on first use.
    flushed_members: OnceCell<Vec<u64>>,
    /// When this member began to ask the others for their replica listings.
    census_started_at: Instant,
    census_ended_at: Instant,
}

impl Replicator {
    /// Runs one replication pass: fetches missing replicas and releases surplus ones. `names` selects the kept artifacts and leases whose
    /// files to process, and `None` selects all. The time spent on assigning and listing replicas is added to `listing_time`.
    pub(in crate::keep) async fn run_pass(
        &self,
        names: Option<&[String]>,
        listing_time: &mut Duration,
    ) -> ReplicationPassReport {
        let failed_report = ReplicationPassReport {
            is_unsettled: true,
            has_failed: true,
            ..ReplicationPassReport::default()
        };
        let is_current = self.cluster.may_serve() || self.cluster.ready(POLL_TIMEOUT).await;
        if !is_current || self.store().missed_purge_count().is_some() || self.ledger.is_behind() {
            return failed_report;
        }
        let placement = match self.replace_placement(listing_time).await {
            Ok(placement) => placement,
            Err(error) => {
                tracing::debug!(%error, "the replicas cannot be placed");
                return failed_report;
            }
        };
        self.apply_claims().await;
        let stems = self.stems_for(&placement, names);
        let mut other_members = self.other_members();
        let mut report = ReplicationPassReport::default();
        let initial_peer_count = other_members.len();
        for stems in split_into_batches(&stems) {
            let census_started_at = Instant::now();
            let peer_count = other_members.len();
            let censuses = self.list_replicas(&mut other_members, stems).await;
            *listing_time += if other_members.len() == peer_count {
                census_started_at.elapsed()
            } else {
                Duration::ZERO
            };
            let batch = PassBatch {
                replicator: self,
                other_members: &other_members,
                flushed_members: OnceCell::new(),
                census_started_at,
                census_ended_at: Instant::now(),
            };
            let tasks: Vec<_> = stems
                .iter()
                .zip(censuses)
                .map(|(stem, census)| Box::pin(batch.reconcile(stem, census)))
                .collect();
            let mut tasks = stream::iter(tasks).buffer_unordered(MAX_CONCURRENT_FILES);
            while let Some(outcome) = tasks.next().await {
                let stem_report = outcome.inspect_err(log_listing_error).unwrap_or_default();
                report.add(stem_report.unwrap_or(failed_report));
            }
            // Update the reported shortages after a slow batch, so that they stay current during a long pass.
            if census_started_at.elapsed() > REPLICA_LISTING_TTL {
                self.update_shortages().await;
            }
        }
        report.is_unsettled |= other_members.len() < initial_peer_count;
        if report.has_changed {
            self.apply_claims().await;
        }
        if report.has_changed || names.is_some() && !stems.is_empty() {
            report.add(if self.store().flush().await.is_ok() {
                ReplicationPassReport::default()
            } else {
                failed_report
            });
        }
        self.update_shortages().await;
        report
    }

    /// Recomputes the replica shortage of each kept artifact or path from its least replicated file. A non-voting member does not count
    /// replicas, and copies the result from a voter.
    pub(in crate::keep) async fn update_shortages(&self) {
        let ledger_copy = &self.ledger.copy;
        let mut shortages = BTreeMap::new();
        if self.cluster.is_lasting(self.cluster.id()) {
            let placement = self.placement();
            let stems = &mut self.state.lock().stem_shortages;
            stems.retain(|stem, _| placement.stems.contains_key(&**stem));
            let has_shortage = stems.values().any(|(shortage, _)| shortage.is_some());
            for (_, item) in ledger_copy.read().items().take_while(|_| has_shortage) {
                let stem_shortages =
                    item.files().flat_map(File::keys).filter_map(|(stem, _)| stems.get(&**stem)?.0);
                shortages.extend(
                    keep_name(item)
                        .map(ToString::to_string)
                        .zip(ReplicaShortage::worst(stem_shortages)),
                );
            }
        } else if let Some(voter) = self
            .other_members()
            .into_iter()
            .find(|id| ledger_copy.protects_any() && self.cluster.is_lasting(*id))
            && let Some(MemberAnswer::Shortages(voter_shortages)) =
                try_call(&*self.cluster, voter, MemberCall::Shortages).await
        {
            shortages = voter_shortages;
        }
        self.state.lock().keep_shortages = Arc::new(shortages);
    }

    /// Returns the stems (key prefixes) that a replication pass should process. Stems with surplus copies on this member are always
    /// included and come first, because releasing them frees space.
    fn stems_for(&self, placement: &Placement, names: Option<&[String]>) -> Vec<String> {
        let selected_stems: Vec<Text> = match names {
            Some(names) => {
                let ledger = self.ledger.read();
                let leases =
                    ledger.leases().iter().filter(|(id, _)| names.contains(&lease_name(**id)));
                let kept_files = names
                    .iter()
                    .flat_map(|name| items_kept_as(&ledger, name))
                    .flat_map(Item::files);
                leases
                    .flat_map(|(_, lease)| lease.files())
                    .chain(kept_files)
                    .flat_map(File::keys)
                    .map(|(stem, _)| stem.clone())
                    .collect()
            }
            None => placement.stems.keys().cloned().collect(),
        };
        let is_voter = self.cluster.is_lasting(self.cluster.id());
        let claims = self.claims().read();
        let due_stems = selected_stems.iter().chain(claims.retained_bytes.keys()).filter(|stem| {
            placement.stems.get(*stem).is_some_and(|placed_stem| placed_stem.is_replicated)
                && (is_voter || !claims.released_stems.contains(*stem))
        });
        let sorted_stems: BTreeSet<_> =
            due_stems.map(|stem| (!claims.retained_bytes.contains_key(stem), stem)).collect();
        sorted_stems.into_iter().map(|(_, stem)| stem.to_string()).collect()
    }

    /// Writes this member's current space reservations to the cache. Ignores errors, because the task that persists the ledger retries the
    /// write and logs failures.
    async fn apply_claims(&self) {
        let ledger = self.ledger.clone();
        drop(
            run_detached(async move { Ok(ledger.copy.write_lock().await.protect_all().await?) })
                .await,
        );
    }
}

impl PassBatch<'_> {
    /// Fetches this member's missing replicas under one stem (key prefix), and releases its surplus ones. Returns `None` if the listing
    /// lacks this member.
    async fn reconcile(
        &self,
        stem: &str,
        mut census: ReplicaListing,
    ) -> Result<Option<ReplicationPassReport>, StoreError> {
        let replicator = self.replicator;
        let local_id = self.replicator.cluster.id();
        let mut report = ReplicationPassReport::default();
        let lock_index =
            BuildHasherDefault::<DefaultHasher>::default().hash_one(stem) % STEM_LOCKS as u64;
        let stem_lock =
            usize::try_from(lock_index).ok().and_then(|index| replicator.stem_locks.get(index));
        let Some(stem_lock) = stem_lock else { return Ok(None) };
        let mut last_change = stem_lock.lock().await;
        let Some(listed_holding) = census.0.get(&local_id) else { return Ok(None) };
        let assigned_extents = listed_holding.duties.clone();
        if *last_change >= Some(self.census_started_at) {
            let Some(holding) = replicator.replica_report(stem).await? else { return Ok(None) };
            census.0.insert(local_id, holding);
        }
        for sources in census.current_versions() {
            match self.fetch(&census, &sources).await {
                Ok(has_fetched) => report.has_changed |= has_fetched,
                Err(error) => {
                    tracing::debug!(key = &*straightway_proxy::redacted(stem), %error, "a replica was not made");
                    report.is_unsettled = true;
                }
            }
        }
        // Drop replaced slices only if no command is running and no copy has failed. A running import stores its slices before their
        // headers, and a failed copy resumes from the slices that it has stored.
        let ledger = &replicator.ledger.copy;
        let is_settled = || !report.is_unsettled && ledger.read().leases().is_empty();
        if census.current_versions().iter().any(|sources| sources[0].1.parts().end > 1)
            && is_settled()
        {
            replicator.store().drop_replaced_slices(stem, is_settled).await;
        }
        if report.has_changed {
            *last_change = Some(Instant::now());
            let Some(holding) = replicator.replica_report(stem).await? else { return Ok(None) };
            census.0.insert(local_id, holding);
        }
        let _placement_guard = replicator.placement_lock.read().await;
        let placement = replicator.placement();
        // Release copies only if the replica listing is recent and this member's assignment is unchanged. An older listing may show a copy
        // that another member has since released, relying on this member's copy.
        let is_current = self.census_ended_at.elapsed() < REPLICA_LISTING_TTL
            && placement.assigned_extents(stem, local_id) == assigned_extents;
        let is_store_pending = census.0.values().all(|holding| holding.replicas.is_empty())
            && !ledger.read().is_held(&stem.into());
        if is_current && is_store_pending {
            // A running command has yet to store this file, and may store it on any member. No member therefore marks it as released.
            report.has_changed |= replicator.claims().write().retained_bytes.remove(stem).is_some();
        } else if is_current {
            let needed_bytes = self.release_surplus(stem, &census, &placement).await;
            report.has_changed |=
                replicator.claims().write().set_needed_bytes(stem, local_id, needed_bytes);
            report.is_unsettled |= needed_bytes.is_some()
                && replicator.claims().read().retained_bytes.contains_key(stem);
        } else {
            report.is_unsettled = true;
        }
        report.at_stake = replicator
            .leaving_member()
            .is_some_and(|id| !census.0.contains_key(&id) || census.depends_on(id))
            .into();
        report.is_unsettled |= self.count_replicas(stem, &census, &placement);
        Ok(Some(report))
    }

    /// Fetches the missing slices of one response that are assigned to this member. Returns whether anything was fetched.
    async fn fetch(
        &self,
        census: &ReplicaListing,
        sources: &ReplicaSources<'_>,
    ) -> Result<bool, ReplicaError> {
        let local_id = self.replicator.cluster.id();
        let newest_replica = sources[0].1;
        let Some(holding) = census.0.get(&local_id).filter(|holding| holding.is_kept) else {
            return Ok(false);
        };
        let local_replica =
            holding.replicas.iter().find(|replica| replica.name() == newest_replica.name());
        let (local_sources, remote_sources): (Vec<_>, Vec<_>) =
            sources.iter().partition(|(id, _)| *id == local_id);
        let has_part = |candidates: &ReplicaSources<'_>, part| {
            candidates.iter().any(|(_, replica)| replica.has(part))
        };
        let needs_fetch = |part: &u64| {
            extent_at(&holding.duties, newest_replica.placement_offset(*part)) == Some(true)
                && !has_part(&local_sources, *part)
                && has_part(&remote_sources, *part)
        };
        let parts: Vec<_> = newest_replica.parts().filter(needs_fetch).collect();
        // Do not replace the local version with an older or incomplete one. The local version may only look incomplete because its other
        // slices are on an unreachable member.
        if parts.is_empty()
            || local_sources.is_empty()
                && local_replica.is_some_and(|replica| {
                    !is_complete(sources) || replica.time > newest_replica.time
                })
        {
            return Ok(false);
        }
        let disks = self.replicator.disks();
        if disks.kept_bytes() > disks.keep_limit() + disks.keep_limit() / EXCESS_DIVISOR {
            return Err(straightway_cache::CacheError::NoSpace { len: newest_replica.len }.into());
        }
        self.replicator
            .store()
            .copy_replica(self.replicator, &remote_sources, local_replica, &parts)
            .await
            .map(|()| true)
    }

    /// Releases this member's surplus slices under the key prefix `stem`. A slice is surplus if it is assigned only to other members, and
    /// is released once they have it on disk. Returns the number of bytes that this member must still protect from eviction, or `None` if
    /// all its copies may be evicted.
    async fn release_surplus(
        &self,
        stem: &str,
        census: &ReplicaListing,
        placement: &Placement,
    ) -> Option<u64> {
        let local_id = self.replicator.cluster.id();
        let disks = self.replicator.disks();
        let holding = census.0.get(&local_id)?;
        let current_versions = census.current_versions();
        // A full member releases a slice as soon as one assigned member has it. If it waited for all of them, full members could deadlock,
        // each waiting for the other to free space.
        let is_full = disks.kept_bytes() > disks.keep_limit();
        let assigned_bytes = placement.assigned_bytes(stem, local_id);
        let mut needed_bytes = None;
        for replica in &holding.replicas {
            let Some(sources) =
                current_versions.iter().find(|sources| sources[0].1.name() == replica.name())
            else {
                continue;
            };
            let newest_replica = sources[0].1;
            let can_release = |part: u64, durable_members: &[u64]| {
                let holders = placement
                    .holders(stem, newest_replica.placement_offset(part))
                    .map(|voter| voter.id);
                let (confirmed_holders, unconfirmed_holders): (Vec<_>, Vec<_>) =
                    holders.partition(|id| {
                        durable_members.contains(id)
                            && census.is_reliable_holder(*id, sources, part)
                    });
                !confirmed_holders.is_empty()
                    && !unconfirmed_holders.contains(&local_id)
                    && (unconfirmed_holders.is_empty() || is_full || !holding.is_kept)
            };
            let mut surplus_parts: Vec<_> = newest_replica
                .parts()
                .filter(|part| replica.version != newest_replica.version || replica.has(*part))
                .collect();
            let held_part_count = surplus_parts.len();
            surplus_parts.retain(|part| can_release(*part, self.other_members));
            let is_released = self.replicator.claims().read().released_stems.contains(stem);
            if !surplus_parts.is_empty() && !is_released {
                let durable_members = self.flush_members_once().await;
                surplus_parts.retain(|part| can_release(*part, durable_members));
            }
            if surplus_parts.len() == held_part_count
                && assigned_bytes.is_none()
                && (replica.version == newest_replica.version
                    || replica.time <= newest_replica.time)
            {
                continue;
            }
            let mut bytes = replica.stored_bytes();
            if replica.version == newest_replica.version
                && replica.is_divisible
                && !surplus_parts.is_empty()
            {
                let dropped_bytes: u64 = surplus_parts
                    .iter()
                    .map(|part| {
                        replica.placement_offset(part + 1).min(replica.len)
                            - replica.placement_offset(*part)
                    })
                    .sum();
                bytes -= self
                    .replicator
                    .store()
                    .drop_parts(replica, surplus_parts)
                    .await
                    .map_or(0, |()| dropped_bytes);
            }
            needed_bytes = needed_bytes.max(Some(
                bytes.min(placement.stems.get(stem).map_or(0, |placed_stem| placed_stem.bytes)),
            ));
        }
        needed_bytes
    }

    async fn flush_members_once(&self) -> &[u64] {
        self.flushed_members.get_or_init(|| self.replicator.flush(self.other_members)).await
    }

    /// Counts the replicas under the key prefix `stem`, and records any shortage. Returns whether a reachable voter still has to fetch its
    /// replica.
    fn count_replicas(&self, stem: &str, census: &ReplicaListing, placement: &Placement) -> bool {
        let target_replicas = placement.copies;
        let shortage = census
            .least_replicated(FileParts::default(), |id| placement.has_voter(id))
            .filter(|(replicas, _)| *replicas < target_replicas)
            .map(|(replicas, _)| ReplicaShortage {
                replicas,
                wanted: target_replicas,
                lacks_room: placement.lacks_space(stem),
            });
        let stems = &mut self.replicator.state.lock().stem_shortages;
        // Do not overwrite a more recent count from a concurrent pass.
        if stems.get(stem).is_none_or(|(_, counted_at)| *counted_at <= self.census_started_at) {
            stems.insert(stem.to_owned(), (shortage, self.census_started_at));
        }
        shortage.is_some() && census.lacks_replicas(stem, placement)
    }
}
