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
use crate::logged::LoggedResult as _;
use crate::purge::PurgeContext;
use crate::purge::scopes::ScopeIndex;
use crate::read::Object;
use crate::state::catalog::Catalog;
use crate::state::rules::{ActivePurgeRule, PurgeRules};

/// The number of purged objects whose removals are committed in one batch.
const SWEEP_BATCH: usize = 256;
/// Throttles full scans for purged objects: the pause after a scan is its duration times this factor, unless the rule table is filling up.
const SCAN_DELAY_FACTOR: u32 = 100;

/// Runs the background thread that removes purged objects from the index, until [`PurgeRules::stop`] is called.
pub(crate) fn run(context: &Arc<PurgeContext>) {
    let rules = &context.catalog.rules;
    let mut next_scan_at = Instant::now();
    while rules.wait() {
        let is_counted = remove_by_key_index(context);
        let is_due = rules.is_filling_up() || Instant::now() >= next_scan_at;
        if !is_counted || is_due && !rules.sweepable_rules().is_empty() {
            let started_at = Instant::now();
            remove_by_walk(context);
            next_scan_at = Instant::now() + started_at.elapsed() * SCAN_DELAY_FACTOR;
        }
        if rules.is_filling_up() && !rules.swept_generations().is_empty() {
            context.committer.journal.request_checkpoint();
        }
    }
}

/// Uses the key index to find, remove and count the objects that match new purge rules. Returns `false` if a rule needs a full scan
/// instead. That happens if the key index is incomplete, or if the rule matches too many keys.
fn remove_by_key_index(context: &Arc<PurgeContext>) -> bool {
    let index = &context.catalog.index;
    let mut is_counted = true;
    for live_rule in context
        .catalog
        .rules
        .unswept_rules()
        .iter()
        .filter(|live_rule| !*live_rule.tally.is_counted.borrow())
    {
        let max_matches = index.client_object_count() / 4;
        let Some(hashes) =
            names::hashes_in_scope(&context.listing, &live_rule.rule.scope, max_matches)
        else {
            is_counted = false;
            continue;
        };
        let mut entries: Vec<_> =
            hashes.into_iter().filter_map(|hash| Some((hash, index.find(hash)?))).collect();
        // Sort by position in the file, so that neighbouring headers are read together.
        entries.sort_unstable_by_key(|(_, location)| location.offset_units());
        entries.dedup();
        let mut batch = RemovalBatch::new(context);
        if entries.into_iter().all(|(hash, location)| batch.add(hash, location)) && batch.finish() {
            live_rule.tally.is_counted.send_replace(true);
        }
    }
    is_counted
}

/// Scans all objects and removes those that match a purge rule. After a complete scan, marks each rule as finished, unless an upload that
/// began before the purge could still add a matching object.
fn remove_by_walk(context: &Arc<PurgeContext>) {
    let rules = &context.catalog.rules;
    let sweepable_rules = rules.sweepable_rules();
    let mut generation = rules.generation();
    let unswept_rules = rules.unswept_rules();
    let scopes = ScopeIndex::from_rules(unswept_rules.iter().map(|live_rule| &live_rule.rule));
    let mut batch = RemovalBatch::new(context);
    let scan_result = walk(&context.reads, |header| {
        // Handle any purge that arrived during this long scan right away, because its caller is waiting for the object count.
        if generation != rules.generation() {
            generation = rules.generation();
            remove_by_key_index(context);
        }
        if scopes.covers(header.generation, header.key, &header.tags) {
            batch.add(header.hash, header.location)
        } else {
            !rules.is_stopped()
        }
    });
    let is_complete = scan_result.inspect_err(WalkError::log).is_ok();
    if batch.finish() && is_complete {
        PurgeRules::mark_swept(&sweepable_rules);
        for live_rule in &unswept_rules {
            live_rule.tally.is_counted.send_replace(true);
        }
    }
}

/// Removes purged objects in batches.
struct RemovalBatch<'a> {
    context: &'a Arc<PurgeContext>,
    catalog: &'a Catalog,
    queued_objects: Vec<PurgedObject>,
    /// Whether a read or commit failed, so that a purged object may remain in the index.
    has_failed: bool,
}

impl<'a> RemovalBatch<'a> {
    fn new(context: &'a Arc<PurgeContext>) -> Self {
        Self { context, catalog: &context.catalog, queued_objects: Vec::new(), has_failed: false }
    }

    /// Queues an object for removal if it matches a purge rule. Returns `false` on shutdown.
    fn add(&mut self, hash: u64, location: Location) -> bool {
        self.queue_if_purged(hash, location);
        if self.queued_objects.len() >= SWEEP_BATCH {
            self.commit();
        }
        !self.catalog.rules.is_stopped()
    }

    fn queue_if_purged(&mut self, hash: u64, location: Location) {
        let catalog = self.catalog;
        let Some(object) = Object::pin_latest(&self.context.reads, hash, location)
            .ok_or_log("an object cannot be read")
            .flatten()
        else {
            self.has_failed |= !catalog.is_gone(hash, location);
            return;
        };
        if let Some(live_rule) = catalog.rules.covering_rule(object.description()) {
            let is_listed = object.description().is_listed(catalog.clock.now_ms());
            self.queued_objects.push(PurgedObject {
                live_rule,
                hash,
                location: object.location(),
                is_listed,
            });
        }
    }

    /// Commits the last batch. Returns `true` if every purged object passed to [`Self::add`] was removed from the index.
    fn finish(mut self) -> bool {
        self.commit();
        !self.has_failed
    }

    /// Commits the queued removals, in order with all other index changes. An object that has moved in the meantime is looked up again.
    fn commit(&mut self) {
        let PurgeContext { catalog, committer, .. } = &**self.context;
        // Wait for the cleanup of orphaned body parts to catch up, because each large object removed here adds to its backlog.
        catalog.orphans.wait_while_backlogged();
        while !self.queued_objects.is_empty() {
            let submit = |object: PurgedObject| {
                let expected_extent = ExpectedExtent::Is(Some(object.location));
                let change = IndexChange::Remove {
                    hash: object.hash,
                    current: expected_extent,
                    why: RemovalCause::Swept,
                };
                let (reply_sender, reply_receiver) = tokio::sync::oneshot::channel();
                // The error can be ignored here: if the committer has stopped, `reply_receiver` also yields an error.
                drop(committer.submit(change, None, reply_sender));
                (object, reply_receiver)
            };
            for (object, reply_receiver) in
                self.queued_objects.drain(..).map(submit).collect::<Vec<_>>()
            {
                match reply_receiver.blocking_recv() {
                    Ok(Ok(committed)) if committed.applied => {
                        object
                            .live_rule
                            .tally
                            .objects
                            .fetch_add(object.is_listed.into(), Ordering::AcqRel);
                        catalog.counters.purged.add(object.is_listed.into());
                    }
                    Ok(Ok(_)) => {
                        if let Some(new_location) = catalog.index.find(object.hash) {
                            self.queue_if_purged(object.hash, new_location);
                        }
                    }
                    _ => self.has_failed = true,
                }
            }
        }
    }
}

struct PurgedObject {
    live_rule: Arc<ActivePurgeRule>,
    hash: u64,
    location: Location,
    is_listed: bool,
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
        engine.listing.key_index.forget_all();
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
        let before =
            Location::new(now.offset_units(), description.version.seq + 1, description.units());
        let pinned = Object::pin_latest(&engine.reads, hash, before).expect("read").expect("found");
        assert!(pinned.location().is_same_extent(now));
        engine.catalog.index.remove(hash);
        assert!(
            Object::pin_latest(&engine.reads, hash, before).expect("read").is_none(),
            "it is gone"
        );
    }
}
