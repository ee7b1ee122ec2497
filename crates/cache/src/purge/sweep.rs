//! The background sweep, which removes the objects that match purge rules and then retires the rules.
//!
//! The sorted key index finds a new rule's objects quickly, so that they can be counted and their space freed. That index may be
//! incomplete, so a rule is retired only after a scan of all object headers. One scan serves all rules.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::format::location::Location;
use crate::list::names;
use crate::list::walk::{WalkError, walk};
use crate::purge::PurgeContext;
use crate::purge::scopes::ScopeIndex;
use crate::read::Object;
use crate::state::rules::{LiveRule, PurgeRules};

/// The number of purged objects whose removals are committed in one batch.
const SWEEP_BATCH: usize = 256;
/// Throttles full scans for purged objects: the pause after a scan is its duration times this factor, unless the rule table is filling up.
const SCAN_DELAY_FACTOR: u32 = 100;

/// Runs the background thread that removes purged objects from the index, until [`PurgeRules::stop`] is called.
pub(crate) fn run(purging: &Arc<PurgeContext>) {
    let rules = &purging.catalog.rules;
    let mut rested = Instant::now();
    while rules.wait() {
        let is_counted = remove_by_key_index(purging);
        let is_due = rules.is_filling_up() || Instant::now() >= rested;
        if !is_counted || is_due && !rules.sweepable_rules().is_empty() {
            let began = Instant::now();
            remove_by_walk(purging);
            rested = Instant::now() + began.elapsed() * SCAN_DELAY_FACTOR;
        }
        if rules.is_filling_up() && !rules.swept_generations().is_empty() {
            purging.committer.journal.request_checkpoint();
        }
    }
}

/// Uses the key index to find, remove and count the objects that match new purge rules. Returns `false` if a rule needs a full scan
/// instead. That happens if the key index is incomplete, or if the rule matches too many keys.
fn remove_by_key_index(purging: &Arc<PurgeContext>) -> bool {
    let index = &purging.catalog.index;
    let mut is_counted = true;
    for live in
        purging.catalog.rules.unswept_rules().iter().filter(|live| !*live.tally.counted.borrow())
    {
        let few = index.client_objects() / 4;
        let Some(hashes) = names::hashes_in_scope(&purging.listing, &live.rule.scope, few) else {
            is_counted = false;
            continue;
        };
        let mut entries: Vec<_> =
            hashes.into_iter().filter_map(|hash| Some((hash, index.find(hash)?))).collect();
        // Sort by position in the file, so that neighbouring headers are read together.
        entries.sort_unstable_by_key(|(_, location)| location.unit());
        entries.dedup();
        let mut removal = RemovalBatch::new(purging);
        if entries.into_iter().all(|(hash, location)| removal.add(hash, location))
            && removal.finish()
        {
            live.tally.counted.send_replace(true);
        }
    }
    is_counted
}

/// Scans all objects and removes those that match a purge rule. After a complete scan, marks each rule as finished, unless an upload that
/// began before the purge could still add a matching object.
fn remove_by_walk(purging: &Arc<PurgeContext>) {
    let rules = &purging.catalog.rules;
    let provable = rules.sweepable_rules();
    let mut generation = rules.generation();
    let present = rules.unswept_rules();
    let scopes = ScopeIndex::from_rules(present.iter().map(|live| &live.rule));
    let mut removal = RemovalBatch::new(purging);
    let walked = walk(&purging.reads, |header| {
        // Handle any purge that arrived during this long scan right away, because its caller is waiting for the object count.
        if generation != rules.generation() {
            generation = rules.generation();
            remove_by_key_index(purging);
        }
        if scopes.covers(header.generation, header.key, &header.tags) {
            removal.add(header.hash, header.location)
        } else {
            !rules.is_stopped()
        }
    });
    let is_whole = walked.inspect_err(WalkError::log).is_ok();
    if removal.finish() && is_whole {
        PurgeRules::mark_swept(&provable);
        for live in &present {
            live.tally.counted.send_replace(true);
        }
    }
}

/// Removes purged objects in batches.
struct RemovalBatch<'a> {
    purging: &'a Arc<PurgeContext>,
    found: Vec<Covered>,
    /// Whether a read or commit failed, so that a purged object may remain in the index.
    failed: bool,
}

impl<'a> RemovalBatch<'a> {
    fn new(purging: &'a Arc<PurgeContext>) -> Self {
        Self { purging, found: Vec::new(), failed: false }
    }

    /// Queues an object for removal if it matches a purge rule. Returns `false` on shutdown.
    fn add(&mut self, hash: u64, location: Location) -> bool {
        self.queue_if_purged(hash, location);
        if self.found.len() >= SWEEP_BATCH {
            self.commit();
        }
        !self.purging.catalog.rules.is_stopped()
    }

    fn queue_if_purged(&mut self, hash: u64, location: Location) {
        let catalog = &self.purging.catalog;
        let Some(object) = Object::pin_latest(&self.purging.reads, hash, location) else {
            self.failed |= !catalog.is_gone(hash, location);
            return;
        };
        if let Some(live) = catalog.rules.covering_rule(object.description()) {
            let listed = object.description().is_listed(catalog.clock.now_ms());
            self.found.push(Covered { live, hash, location: object.location(), listed });
        }
    }

    /// Commits the last batch. Returns `true` if every purged object passed to [`Self::add`] was removed from the index.
    fn finish(mut self) -> bool {
        self.commit();
        !self.failed
    }

    /// Commits the queued removals, in order with all other index changes. An object that has moved in the meantime is looked up again.
    fn commit(&mut self) {
        let PurgeContext { catalog, committer, .. } = &**self.purging;
        // Wait for the cleanup of orphaned body parts to catch up, because each large object removed here adds to its backlog.
        catalog.orphans.wait_while_backlogged();
        while !self.found.is_empty() {
            let hand_in = |covered: Covered| {
                let current = ExpectedExtent::Is(Some(covered.location));
                let change =
                    IndexChange::Remove { hash: covered.hash, current, why: RemovalCause::Swept };
                let (reply, answer) = tokio::sync::oneshot::channel();
                // The error can be ignored here: if the committer has stopped, `answer` also yields an error.
                drop(committer.submit(change, None, reply));
                (covered, answer)
            };
            for (covered, answer) in self.found.drain(..).map(hand_in).collect::<Vec<_>>() {
                match answer.blocking_recv() {
                    Ok(Ok(committed)) if committed.applied => {
                        covered
                            .live
                            .tally
                            .objects
                            .fetch_add(covered.listed.into(), Ordering::AcqRel);
                        catalog.counters.purged.add(covered.listed.into());
                    }
                    Ok(Ok(_)) => {
                        if let Some(moved) = catalog.index.find(covered.hash) {
                            self.queue_if_purged(covered.hash, moved);
                        }
                    }
                    _ => self.failed = true,
                }
            }
        }
    }
}

struct Covered {
    live: Arc<LiveRule>,
    hash: u64,
    location: Location,
    listed: bool,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Purge, RawDiskCache};

    /// The sorted keys claim to be complete, and lack a name.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_rule_does_not_end_on_the_word_of_the_sorted_keys() {
        let dir = tempfile::tempdir().expect("a folder");
        let open = || RawDiskCache::new(dir.path().join("c"), 4 << 20, 4096, Duration::ZERO);
        let cache = open().await.expect("opens");
        for key in (0..40).map(|n| format!("other/{n}")).chain(["p/unnamed".into()]) {
            cache.store(&key, "x".into()).await.expect("stored");
        }
        let engine = cache.engine();
        let named = || names::sorted_keys(&engine.listing, "p/", None, 9);
        straightway_testing::wait_until("sorted keys", || named().is_some());
        engine.listing.keys.forget_all();
        assert_eq!(named(), Some(Vec::new()));

        cache.purge(Purge::Prefix("p/".into())).await.expect("purged");
        straightway_testing::wait_until("the end of the rule", || {
            engine.catalog.rules.unswept_rules().is_empty()
        });
        cache.close().await.expect("closed");
        drop(cache);
        let cache = open().await.expect("opens again");
        assert!(!cache.contains("p/unnamed").await.expect("looked up"));
        assert_eq!(cache.stats().objects, 40);
    }

    /// An object that was moved between the lookup and the pin is found at its new place. If the sweep missed it, the
    /// rule would be dropped, and the object would come back.
    #[tokio::test]
    async fn a_sweep_follows_what_was_moved() {
        let dir = tempfile::tempdir().expect("a folder");
        let cache = RawDiskCache::new(dir.path().join("c"), 4 << 20, 4096, Duration::ZERO).await;
        let cache = cache.expect("opens");
        cache.store("k", bytes::Bytes::from_static(b"x")).await.expect("stored");
        let engine = cache.engine();
        let hash = engine.catalog.hash("k");
        let now = engine.catalog.index.find(hash).expect("stored");
        let description = engine.reads.peek("k").await.expect("looked up").expect("stored");
        let before = Location::new(now.unit(), description.version.seq + 1, description.units());
        let pinned = Object::pin_latest(&engine.reads, hash, before).expect("found");
        assert!(pinned.location().is_same_extent(now));
        engine.catalog.index.remove(hash);
        assert!(Object::pin_latest(&engine.reads, hash, before).is_none(), "it is gone");
    }
}
