//! [`ReplicaListing`]: the replicas that the reachable members have under one stem (key prefix).
use std::cmp::Reverse;
use std::collections::BTreeMap;

use straightway_ledger::FileParts;
use straightway_proxy::keep::Replica;

use crate::cluster::StemReplicaReport;
use crate::placement::{Placement, extent_at};

/// The replicas that each member has reported under one stem (key prefix), by member ID.
#[derive(Debug, Default)]
pub(in crate::keep) struct ReplicaListing(pub(in crate::keep) BTreeMap<u64, StemReplicaReport>);

/// The replicas of one version of a response, as `(member ID, replica)`, the newest first. Never empty.
pub(in crate::keep) type ReplicaSources<'a> = Vec<(u64, &'a Replica)>;

impl ReplicaListing {
    /// Groups the members' replicas by response and version.
    pub(in crate::keep) fn versions(&self) -> Vec<ReplicaSources<'_>> {
        let mut versions = BTreeMap::<_, ReplicaSources<'_>>::new();
        for (member, holding) in &self.0 {
            for replica in &holding.replicas {
                versions
                    .entry((replica.name(), replica.version))
                    .or_default()
                    .push((*member, replica));
            }
        }
        let mut versions: Vec<_> = versions.into_values().collect();
        for sources in &mut versions {
            sources.sort_by_key(|(_, replica)| Reverse(replica.time));
        }
        versions
    }

    /// Selects the version of each response to replicate: the newest complete version, or the newest version if none is complete.
    pub(super) fn current_versions(&self) -> Vec<ReplicaSources<'_>> {
        let mut versions = self.versions();
        versions.sort_by_cached_key(|sources| Reverse((is_complete(sources), sources[0].1.time)));
        // A key has either one response or a set of `Vary` variants, never both. The best version of each key decides which form is
        // replicated.
        let mut has_variants = BTreeMap::new();
        let mut current_versions = BTreeMap::new();
        for sources in versions {
            let (key, variant) = sources[0].1.name();
            if *has_variants.entry(key).or_insert(variant.is_some()) == variant.is_some() {
                current_versions.entry((key, variant)).or_insert(sources);
            }
        }
        current_versions.into_values().collect()
    }

    /// Whether another member may drop its copy of slice `part` and rely on `member` instead. That requires `member` to store the slice,
    /// protect it from eviction, and consider itself assigned to it. Without the last condition, two members that disagree on the
    /// assignment could both drop their copies.
    pub(super) fn is_reliable_holder(
        &self,
        member: u64,
        sources: &ReplicaSources<'_>,
        part: u64,
    ) -> bool {
        let offset = sources[0].1.placement_offset(part);
        sources.iter().any(|(id, replica)| *id == member && replica.has(part))
            && self.0.get(&member).is_some_and(|holding| {
                holding.is_kept && extent_at(&holding.duties, offset) == Some(true)
            })
    }

    /// Whether a complete, non-empty body can be assembled from the members' slices.
    pub(super) fn has_body(&self) -> bool {
        self.current_versions().iter().any(|sources| sources[0].1.len > 0 && is_complete(sources))
    }

    /// Whether the file under the key prefix `stem` still needs more replicas. `placement` assigns the replicas to voters. Only the voters
    /// that responded count towards the target.
    pub(in crate::keep) fn lacks_replicas(&self, stem: &str, placement: &Placement) -> bool {
        self.least_replicated(FileParts::default(), |id| placement.has_voter(id)).is_some_and(
            |(replica_count, offset)| {
                let holders =
                    placement.holders(stem, offset).filter(|voter| self.0.contains_key(&voter.id));
                replica_count < holders.count().min(placement.copies)
            },
        )
    }

    /// Whether removing `member` would lose data, because it has a slice that no other member protects from eviction.
    pub(super) fn depends_on(&self, member: u64) -> bool {
        let is_other_holder =
            |id: &u64| *id != member && self.0.get(id).is_some_and(|holding| holding.is_kept);
        self.current_versions().iter().any(|sources| {
            let has_part = |part, member_filter: &dyn Fn(&u64) -> bool| {
                sources.iter().any(|(id, replica)| member_filter(id) && replica.has(part))
            };
            sources[0].1.parts().any(|part| {
                has_part(part, &|id| *id == member) && !has_part(part, &is_other_holder)
            })
        })
    }

    /// Returns `(replica count, byte offset)` for the file's least replicated slice. Only members that satisfy `member_filter` and protect
    /// the file from eviction are counted.
    ///
    /// A file has two components: its body and its URL-to-file mapping. Each may exist in several variants, such as one per login. The best
    /// replicated variant is used, so that a newly cached variant does not look like a shortage.
    ///
    /// The count is 0 if a component in `needed_parts` has no complete copy. Returns `None` if no component is complete or needed.
    pub(super) fn least_replicated(
        &self,
        needed_parts: FileParts,
        member_filter: impl Fn(u64) -> bool,
    ) -> Option<(usize, u64)> {
        let counted_holdings =
            || self.0.iter().filter(|(id, holding)| holding.is_kept && member_filter(**id));
        let min_replicas = |reference: &Replica| {
            let has_part = |replica: &Replica, part| {
                replica.name() == reference.name()
                    && if replica.version == reference.version {
                        replica.has(part)
                    } else {
                        replica.stored_bytes() == replica.len
                    }
            };
            let holder_count = |part| {
                counted_holdings()
                    .filter(|(_, holding)| {
                        holding.replicas.iter().any(|replica| has_part(replica, part))
                    })
                    .count()
            };
            reference
                .parts()
                .map(|part| (holder_count(part), reference.placement_offset(part)))
                .min()
        };
        let complete_versions: Vec<_> = self
            .current_versions()
            .into_iter()
            .filter(is_complete)
            .map(|sources| sources[0].1)
            .collect();
        let best_replicated = |is_needed: bool, is_component: fn(&Replica) -> bool| {
            let best_count = complete_versions
                .iter()
                .filter(|reference| is_component(reference))
                .filter_map(|reference| min_replicas(reference))
                .max();
            best_count.or(is_needed.then_some((0, 0)))
        };
        [
            best_replicated(needed_parts.name, Replica::is_reachable_by_url),
            best_replicated(needed_parts.body, |reference| reference.len > 0),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

pub(in crate::keep) fn is_complete(sources: &ReplicaSources<'_>) -> bool {
    sources[0].1.parts().all(|part| sources.iter().any(|(_, replica)| replica.has(part)))
}
