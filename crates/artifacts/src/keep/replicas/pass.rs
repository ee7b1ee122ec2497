//! The replication pass, in which a member fetches the kept data that is assigned to it, and releases its surplus copies once the assigned
//! members have theirs.
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use straightway_ledger::{File, FileParts, Item, Text};
use straightway_proxy::keep::ReplicaError;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::census::{ReplicaSources, StemCensus, is_whole};
use super::confirm::lease_name;
use super::replicator::{POLL_TIMEOUT, Replicator, STEM_LOCKS};
use crate::cluster::{MemberAnswer, MemberCall, PassReport, ask};
use crate::keep::members::split_into_batches;
use crate::keep::messages::ReplicaShortage;
use crate::keep::views::{items_kept_as, keep_name};
use crate::ledger::run_detached;
use crate::placement::{Placement, extent_at};

/// How long a listing of the other members' replicas stays valid for deciding to release a local copy. After that, the listed replicas may
/// no longer exist.
const CENSUS_LIFETIME: Duration = Duration::from_secs(10);
/// Concurrency limit for the files that a replication pass works on.
const MAX_CONCURRENT_FILES: usize = 16;
/// Sets how far a member may exceed its limit for kept bytes. It stops fetching replicas while
/// `kept_bytes > limit + limit / EXCESS_DIVISOR`.
const EXCESS_DIVISOR: u64 = 8;

/// The shared state for replicating one batch of files, whose replicas were listed together.
struct PassBatch<'a> {
    replicator: &'a Replicator,
    /// The IDs of the other members that have listed their replicas for this batch.
    others: &'a [u64],
    /// The members that have flushed their caches since they reported their replicas, so that those replicas are known to be durable.
    /// Filled on first use.
    flushed: OnceCell<Vec<u64>>,
    /// When this member began to ask the others for their replica listings.
    began: Instant,
    ended: Instant,
}

impl Replicator {
    /// Runs one replication pass: fetches missing replicas and releases surplus ones. `names` selects the kept artifacts and leases whose
    /// files to process, and `None` selects all. The time spent on assigning and listing replicas is added to `listing`.
    pub(in crate::keep) async fn run_pass(
        &self,
        names: Option<&[String]>,
        listing: &mut Duration,
    ) -> PassReport {
        let unsettled =
            PassReport { is_unsettled: true, has_failed: true, ..PassReport::default() };
        let is_current = self.cluster.may_serve() || self.cluster.ready(POLL_TIMEOUT).await;
        if !is_current || self.store().doubt().is_some() || self.ledger.is_behind() {
            return unsettled;
        }
        let Ok(placement) = self.replace_placement(listing).await else { return unsettled };
        self.apply_claims().await;
        let stems = self.stems_for(&placement, names);
        let mut others = self.other_members();
        let mut report = PassReport::default();
        let asked = others.len();
        for stems in split_into_batches(&stems) {
            let began = Instant::now();
            let answering = others.len();
            let all = self.take_census(&mut others, stems).await;
            *listing += if others.len() == answering { began.elapsed() } else { Duration::ZERO };
            let batch = PassBatch {
                replicator: self,
                others: &others,
                flushed: OnceCell::new(),
                began,
                ended: Instant::now(),
            };
            let work: Vec<_> = stems
                .iter()
                .zip(all)
                .map(|(stem, census)| Box::pin(batch.reconcile(stem, census)))
                .collect();
            let mut work = stream::iter(work).buffer_unordered(MAX_CONCURRENT_FILES);
            while let Some(outcome) = work.next().await {
                report.add(outcome.unwrap_or(unsettled));
            }
            // Update the reported shortages after a slow batch, so that they stay current during a long pass.
            if began.elapsed() > CENSUS_LIFETIME {
                self.update_shortages().await;
            }
        }
        report.is_unsettled |= others.len() < asked;
        if report.has_changed {
            self.apply_claims().await;
        }
        if report.has_changed || names.is_some() && !stems.is_empty() {
            report.add(if self.store().flush().await.is_ok() {
                PassReport::default()
            } else {
                unsettled
            });
        }
        self.update_shortages().await;
        report
    }

    /// Recomputes the replica shortage of each kept artifact or path from its least replicated file. A non-voting member does not count
    /// replicas, and copies the result from a voter.
    pub(in crate::keep) async fn update_shortages(&self) {
        let copy = &self.ledger.copy;
        let mut short = BTreeMap::new();
        if self.cluster.is_lasting(self.cluster.id()) {
            let placement = self.placement();
            let stems = &mut self.state.lock().short_stems;
            stems.retain(|stem, _| placement.stems.contains_key(&**stem));
            let has_shortage = stems.values().any(|(shortage, _)| shortage.is_some());
            for (_, item) in copy.read().items().take_while(|_| has_shortage) {
                let of_stems =
                    item.files().flat_map(File::keys).filter_map(|(stem, _)| stems.get(&**stem)?.0);
                short.extend(
                    keep_name(item).map(ToString::to_string).zip(ReplicaShortage::worst(of_stems)),
                );
            }
        } else if let Some(voter) = self
            .other_members()
            .into_iter()
            .find(|id| copy.protects_any() && self.cluster.is_lasting(*id))
            && let Some(MemberAnswer::Shortages(at_voter)) =
                ask(&*self.cluster, voter, MemberCall::Shortages).await
        {
            short = at_voter;
        }
        self.state.lock().short_keeps = Arc::new(short);
    }

    /// Returns the stems (key prefixes) that a replication pass should process. Stems with surplus copies on this member are always
    /// included and come first, because releasing them frees space.
    fn stems_for(&self, placement: &Placement, names: Option<&[String]>) -> Vec<String> {
        let named: Vec<Text> = match names {
            Some(names) => {
                let ledger = self.ledger.read();
                let leases =
                    ledger.leases().iter().filter(|(id, _)| names.contains(&lease_name(**id)));
                let kept = names
                    .iter()
                    .flat_map(|name| items_kept_as(&ledger, name))
                    .flat_map(Item::files);
                leases
                    .flat_map(|(_, lease)| lease.files())
                    .chain(kept)
                    .flat_map(File::keys)
                    .map(|(stem, _)| stem.clone())
                    .collect()
            }
            None => placement.stems.keys().cloned().collect(),
        };
        let is_voter = self.cluster.is_lasting(self.cluster.id());
        let claims = self.claims().read();
        let due = named.iter().chain(claims.retained.keys()).filter(|stem| {
            placement.stems.get(*stem).is_some_and(|placed| placed.is_replicated)
                && (is_voter || !claims.released.contains(*stem))
        });
        let in_order: BTreeSet<_> =
            due.map(|stem| (!claims.retained.contains_key(stem), stem)).collect();
        in_order.into_iter().map(|(_, stem)| stem.to_string()).collect()
    }

    /// Writes this member's current space reservations to the cache. Ignores errors, because the task that persists the ledger retries the
    /// write and logs failures.
    async fn apply_claims(&self) {
        let ledger = self.ledger.clone();
        drop(
            run_detached(async move { Ok(ledger.copy.write_turn().await.protect_all().await?) })
                .await,
        );
    }
}

impl PassBatch<'_> {
    /// Fetches this member's missing replicas under one stem (key prefix), and releases its surplus ones. Returns `None` if the local cache
    /// cannot list its replicas now.
    async fn reconcile(&self, stem: &str, mut census: StemCensus) -> Option<PassReport> {
        let replicator = self.replicator;
        let me = self.replicator.cluster.id();
        let mut report = PassReport::default();
        let lock =
            BuildHasherDefault::<DefaultHasher>::default().hash_one(stem) % STEM_LOCKS as u64;
        let mut last_change = replicator.stem_locks.get(usize::try_from(lock).ok()?)?.lock().await;
        let duties = census.0.get(&me)?.duties.clone();
        if *last_change >= Some(self.began) {
            census.0.insert(me, replicator.holding(stem).await?);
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
            census.0.insert(me, replicator.holding(stem).await?);
        }
        let _placing = replicator.placing.read().await;
        let placement = replicator.placement();
        // Release copies only if the replica listing is recent and this member's assignment is unchanged. An older listing may show a copy
        // that another member has since released, relying on this member's copy.
        let is_current = self.ended.elapsed() < CENSUS_LIFETIME
            && placement.assigned_extents(stem, me) == duties;
        let is_awaited = census.0.values().all(|holding| holding.replicas.is_empty())
            && !ledger.read().is_held(&stem.into());
        if is_current && is_awaited {
            // A running command has yet to store this file, and may store it on any member. No member therefore marks it as released.
            report.has_changed |= replicator.claims().write().retained.remove(stem).is_some();
        } else if is_current {
            let needed = self.release_surplus(stem, &census, &placement).await;
            report.has_changed |= replicator.claims().write().set_needed_bytes(stem, me, needed);
            report.is_unsettled |=
                needed.is_some() && replicator.claims().read().retained.contains_key(stem);
        } else {
            report.is_unsettled = true;
        }
        report.at_stake = replicator
            .leaving_member()
            .is_some_and(|id| !census.0.contains_key(&id) || census.depends_on(id))
            .into();
        report.is_unsettled |= self.count_replicas(stem, &census, &placement);
        Some(report)
    }

    /// Fetches the missing slices of one response that are assigned to this member. Returns whether anything was fetched.
    async fn fetch(
        &self,
        census: &StemCensus,
        sources: &ReplicaSources<'_>,
    ) -> Result<bool, ReplicaError> {
        let me = self.replicator.cluster.id();
        let model = sources[0].1;
        let Some(holding) = census.0.get(&me).filter(|holding| holding.is_kept) else {
            return Ok(false);
        };
        let former = holding.replicas.iter().find(|replica| replica.name() == model.name());
        let (same, others): (Vec<_>, Vec<_>) = sources.iter().partition(|(id, _)| *id == me);
        let has =
            |some: &ReplicaSources<'_>, part| some.iter().any(|(_, replica)| replica.has(part));
        let is_due = |part: &u64| {
            extent_at(&holding.duties, model.place_of(*part)) == Some(true)
                && !has(&same, *part)
                && has(&others, *part)
        };
        let parts: Vec<_> = model.parts().filter(is_due).collect();
        // Do not replace the local version with an older or incomplete one. The local version may only look incomplete because its other
        // slices are on an unreachable member.
        if parts.is_empty()
            || same.is_empty()
                && former.is_some_and(|replica| !is_whole(sources) || replica.time > model.time)
        {
            return Ok(false);
        }
        let disks = self.replicator.disks();
        if disks.kept_bytes() > disks.keep_limit() + disks.keep_limit() / EXCESS_DIVISOR {
            return Err(straightway_cache::CacheError::NoSpace { len: model.len }.into());
        }
        self.replicator
            .store()
            .copy_replica(self.replicator, &others, former, &parts)
            .await
            .map(|()| true)
    }

    /// Releases this member's surplus slices under the key prefix `stem`. A slice is surplus if it is assigned only to other members, and
    /// is released once they have it on disk. Returns the number of bytes that this member must still protect from eviction, or `None` if
    /// all its copies may be evicted.
    async fn release_surplus(
        &self,
        stem: &str,
        census: &StemCensus,
        placement: &Placement,
    ) -> Option<u64> {
        let me = self.replicator.cluster.id();
        let disks = self.replicator.disks();
        let holding = census.0.get(&me)?;
        let current = census.current_versions();
        // A full member releases a slice as soon as one assigned member has it. If it waited for all of them, full members could deadlock,
        // each waiting for the other to free space.
        let is_full = disks.kept_bytes() > disks.keep_limit();
        let share = placement.assigned_bytes(stem, me);
        let mut needed = None;
        for replica in &holding.replicas {
            let Some(sources) =
                current.iter().find(|sources| sources[0].1.name() == replica.name())
            else {
                continue;
            };
            let model = sources[0].1;
            let is_safe = |part: u64, durable: &[u64]| {
                let holders = placement.holders(stem, model.place_of(part)).map(|voter| voter.id);
                let (sure, unsure): (Vec<_>, Vec<_>) = holders.partition(|id| {
                    durable.contains(id) && census.is_reliable_holder(*id, sources, part)
                });
                !sure.is_empty()
                    && !unsure.contains(&me)
                    && (unsure.is_empty() || is_full || !holding.is_kept)
            };
            let mut surplus: Vec<_> = model
                .parts()
                .filter(|part| replica.version != model.version || replica.has(*part))
                .collect();
            let held = surplus.len();
            surplus.retain(|part| is_safe(*part, self.others));
            let is_released = self.replicator.claims().read().released.contains(stem);
            if !surplus.is_empty() && !is_released {
                let durable = self.flush_members_once().await;
                surplus.retain(|part| is_safe(*part, durable));
            }
            if surplus.len() == held
                && share.is_none()
                && (replica.version == model.version || replica.time <= model.time)
            {
                continue;
            }
            let mut bytes = replica.stored_bytes();
            if replica.version == model.version && replica.is_divisible && !surplus.is_empty() {
                let dropped: u64 = surplus
                    .iter()
                    .map(|part| {
                        replica.place_of(part + 1).min(replica.len) - replica.place_of(*part)
                    })
                    .sum();
                bytes -= self
                    .replicator
                    .store()
                    .drop_parts(replica, surplus)
                    .await
                    .map_or(0, |()| dropped);
            }
            needed = needed
                .max(Some(bytes.min(placement.stems.get(stem).map_or(0, |placed| placed.bytes))));
        }
        needed
    }

    async fn flush_members_once(&self) -> &[u64] {
        self.flushed.get_or_init(|| self.replicator.flush(self.others)).await
    }

    /// Counts the replicas under the key prefix `stem`, and records any shortage. Returns whether a reachable voter still has to fetch its
    /// replica.
    fn count_replicas(&self, stem: &str, census: &StemCensus, placement: &Placement) -> bool {
        let wanted = placement.copies;
        let shortage = census
            .least_replicated(FileParts::default(), |id| placement.has_voter(id))
            .filter(|(replicas, _)| *replicas < wanted)
            .map(|(replicas, _)| ReplicaShortage {
                replicas,
                wanted,
                lacks_room: placement.lacks_room(stem),
            });
        let stems = &mut self.replicator.state.lock().short_stems;
        // Do not overwrite a more recent count from a concurrent pass.
        if stems.get(stem).is_none_or(|(_, counted)| *counted <= self.began) {
            stems.insert(stem.to_owned(), (shortage, self.began));
        }
        shortage.is_some() && census.lacks_replicas(stem, placement)
    }
}
