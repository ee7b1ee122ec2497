//! Overdue purges: removals and purges that were requested and are not durable, because the disk failed or the caller gave up.
//!
//! An overdue purge hides all matching objects from readers, regardless of their age. The commit thread retries it with each batch until it
//! is durable. A write of a matching key waits for that, so a retry never removes an object that was stored after the purge failed.
use std::collections::HashMap;

use crate::format::location::Location;
use crate::format::rule::RuleScope;

/// Maximum number of failed prefix and tag purges that are remembered for a retry. Further failed purges are not retried.
const MAX_SCOPES: usize = 1024;
/// The retry queue length at which failed removals of absent keys are no longer queued. A key is absent if it has neither an object nor a
/// running upload. Removals of other keys are always queued, because the index size bounds their number.
const MAX_ABSENT_KEYS: usize = 4096;
/// Maximum number of failed single-key removals that are retried in one commit batch.
const KEYS_PER_BATCH: usize = 512;
/// Maximum number of failed prefix and tag purges that are retried in one commit batch.
const SCOPES_PER_BATCH: usize = 16;

/// The objects that a removal or a purge covers.
#[derive(Debug, Clone)]
pub(crate) enum PurgeTarget {
    /// The object with key hash `hash`. If `only_at` is set (a conditional removal), only the version at that location.
    Key {
        hash: u64,
        only_at: Option<Location>,
    },
    Scope(RuleScope),
}

/// The removals and purges that were requested and are not durable yet.
#[derive(Debug, Default)]
pub(crate) struct OverduePurges {
    keys: HashMap<u64, Option<Location>>,
    scopes: Vec<RuleScope>,
}

impl OverduePurges {
    pub(crate) fn len(&self) -> usize {
        self.keys.len() + self.scopes.len()
    }

    /// Queues a failed removal or purge for a retry, unless the queue is full. `is_present` says that the key has an object or a running
    /// upload. The removal of such a key is queued even if the queue is full.
    pub(super) fn add(&mut self, target: PurgeTarget, is_present: bool) {
        match target {
            PurgeTarget::Key { hash, only_at }
                if is_present || self.keys.len() < MAX_ABSENT_KEYS =>
            {
                let queued_location = self.keys.entry(hash).or_insert(only_at);
                *queued_location = queued_location.and(only_at);
            }
            PurgeTarget::Key { .. } => {}
            PurgeTarget::Scope(scope) if self.scopes.contains(&scope) => {}
            PurgeTarget::Scope(scope) if self.scopes.len() < MAX_SCOPES => self.scopes.push(scope),
            PurgeTarget::Scope(scope) => {
                tracing::error!(
                    ?scope,
                    "{MAX_SCOPES} purges wait for the disk; repeat this one later"
                );
            }
        }
    }

    /// Removes `target` from the retry list, now that it is durable. If `target` covers only one version of a key, a pending removal of
    /// another version, or of all versions, stays on the list.
    pub(super) fn remove(&mut self, target: &PurgeTarget) {
        match target {
            PurgeTarget::Key { hash, only_at } => {
                let is_covered = |pending: &Option<Location>| match (pending, only_at) {
                    (_, None) => true,
                    (pending, Some(removed_location)) => {
                        pending.is_some_and(|pending| pending.is_same_extent(*removed_location))
                    }
                };
                if self.keys.get(hash).is_some_and(is_covered) {
                    self.keys.remove(hash);
                }
            }
            PurgeTarget::Scope(scope) => self.scopes.retain(|pending| pending != scope),
        }
    }

    /// Whether a pending removal applies to the object with key hash `hash` at location `location`. If `location` is `None`, any location
    /// matches.
    pub(super) fn covers_key(&self, hash: u64, location: Option<Location>) -> bool {
        let matches_location = |only_at: &Option<Location>| {
            only_at.zip(location).is_none_or(|(only_at, location)| only_at.is_same_extent(location))
        };
        self.keys.get(&hash).is_some_and(matches_location)
    }

    /// Whether an unconditional removal of this key hash is waiting to be retried.
    pub(super) fn covers_anywhere(&self, hash: u64) -> bool {
        self.keys.get(&hash).is_some_and(Option::is_none)
    }

    /// Whether a pending prefix or tag purge matches `key` or `tags`.
    pub(super) fn covers_by_prefix_or_tag(&self, key: &str, tags: &[String]) -> bool {
        self.scopes.iter().any(|scope| scope.covers(key, tags.iter()))
    }

    /// Returns the failed removals and purges to retry in the next commit batch.
    pub(super) fn next_batch(&self) -> Vec<PurgeTarget> {
        let keys = self.keys.iter().take(KEYS_PER_BATCH);
        let keys = keys.map(|(hash, only_at)| PurgeTarget::Key { hash: *hash, only_at: *only_at });
        keys.chain(self.scopes.iter().take(SCOPES_PER_BATCH).cloned().map(PurgeTarget::Scope))
            .collect()
    }
}
