//! The sweep: walks over the index and removes the objects that purge rules cover.
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::durable::change::{Change, Current, Why};
use crate::format::location::Location;
use crate::list::names;
use crate::purge::Purging;
use crate::read::Object;
use crate::state::rules::Live;

/// Removals that are handed to the committer together.
const SWEEP_BATCH: usize = 256;

/// The sweep's thread: returns after [`crate::state::rules::Rules::stop`].
pub(crate) fn run(purging: &Arc<Purging>) {
    while purging.catalog.rules.wait() {
        let rules = purging.catalog.rules.unswept();
        // Uploads from before a rule may still be committed. A later walk finds them.
        let oldest = purging.catalog.rules.oldest_upload();
        let waiting =
            rules.iter().all(|live| *live.tally.counted.borrow() && oldest < live.rule.generation);
        if rules.is_empty() || waiting {
            continue;
        }
        let Some(all_removed) = sweep(purging, &rules) else { return };
        for live in &rules {
            if all_removed && oldest >= live.rule.generation {
                live.swept.store(true, Ordering::Release);
            }
            live.tally.counted.send_replace(true);
        }
        if purging.catalog.rules.is_crowded() {
            purging.committer.journal.want_checkpoint();
        }
    }
}

/// The objects that the rules may cover, from the sorted keys or, if these are incomplete, from the whole index.
fn suspects(purging: &Arc<Purging>, rules: &[Arc<Live>]) -> Vec<(u64, Location)> {
    let few = purging.catalog.index.client_objects() / 4;
    let named = rules.iter().map(|live| names::covered(&purging.listing, &live.rule.scope, few));
    let mut entries = match named.collect::<Option<Vec<_>>>() {
        Some(hashes) => hashes
            .into_iter()
            .flatten()
            .filter_map(|hash| Some((hash, purging.catalog.index.find(hash)?)))
            .collect(),
        None => names::client_entries(&purging.catalog.index),
    };
    // Sorted by position in the file, so that neighbouring descriptions are read together.
    entries.sort_unstable_by_key(|(_, location)| location.unit());
    entries.dedup();
    entries
}

/// Removes the objects that the rules cover. Returns whether all of them were removed. `None`: it is time to stop.
fn sweep(purging: &Arc<Purging>, rules: &[Arc<Live>]) -> Option<bool> {
    let mut all_removed = true;
    let mut found = Vec::with_capacity(SWEEP_BATCH);
    for (hash, location) in suspects(purging, rules) {
        if purging.catalog.rules.is_stopped() {
            return None;
        }
        let Some(object) = Object::pin_latest(&purging.reads, hash, location) else { continue };
        found.extend(Covered::judge(purging, &object));
        if found.len() == SWEEP_BATCH {
            all_removed &= remove(purging, &mut found);
        }
    }
    all_removed &= remove(purging, &mut found);
    Some(all_removed)
}

struct Covered {
    live: Arc<Live>,
    hash: u64,
    location: Location,
    listed: bool,
}

impl Covered {
    fn judge(purging: &Purging, object: &Object) -> Option<Self> {
        let description = object.description();
        let live = purging.catalog.rules.covering(description)?;
        let listed = description.is_listed(purging.catalog.clock.now_ms());
        Some(Self { live, hash: description.hash, location: object.location(), listed })
    }
}

/// Removes the found objects through the committer, in order with all other changes. If an object was moved meanwhile,
/// it is found again. `false`: the journal failed, and the next walk has to find the rest.
fn remove(purging: &Arc<Purging>, found: &mut Vec<Covered>) -> bool {
    let mut journaled = true;
    // Each removed large object leaves parts to be removed.
    purging.catalog.orphans.wait_while_crowded();
    while !found.is_empty() {
        let mut under_way = Vec::with_capacity(found.len());
        for covered in found.drain(..) {
            let current = Current::Is(Some(covered.location));
            let (reply, answer) = tokio::sync::oneshot::channel();
            let change = Change::Remove { hash: covered.hash, current, why: Why::Swept };
            match purging.committer.hand_in(change, None, reply) {
                Ok(()) => under_way.push((covered, answer)),
                Err(_) => journaled = false,
            }
        }
        for (covered, answer) in under_way {
            match answer.blocking_recv() {
                Ok(Ok(committed)) if committed.applied && !covered.listed => {}
                Ok(Ok(committed)) if committed.applied => {
                    covered.live.tally.objects.fetch_add(1, Ordering::AcqRel);
                    purging.catalog.counters.purged.add(1);
                }
                Ok(Ok(_)) => {
                    let moved = purging.catalog.index.find(covered.hash);
                    let object =
                        moved.and_then(|to| Object::pin_latest(&purging.reads, covered.hash, to));
                    found.extend(object.and_then(|object| Covered::judge(purging, &object)));
                }
                _ => journaled = false,
            }
        }
    }
    journaled
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::RawDiskCache;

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
        assert!(pinned.location().same_place(now));
        engine.catalog.index.remove(hash);
        assert!(Object::pin_latest(&engine.reads, hash, before).is_none(), "it is gone");
    }
}
