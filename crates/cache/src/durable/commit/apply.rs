//! Makes committed changes visible.
use crate::durable::change::{IndexChange, RemovalCause};
use crate::durable::state::DurableState;
use crate::format::location::Location;
use crate::observe::Removal;
use crate::scope::Purge;
use crate::state::claim::{NewPart, PartsGuard};
use crate::table::IndexFull;

impl DurableState {
    /// Applies a journaled change to the in-memory index. Returns the key hashes that could not be inserted. Only the committer calls this,
    /// in journal order.
    ///
    /// `previous` is the key's location when the change was accepted. A reader may have dropped that entry since, so space accounting uses
    /// the current index instead.
    pub(crate) fn apply(&self, change: IndexChange, previous: Option<Location>) -> Vec<u64> {
        match change {
            IndexChange::Insert { description, upload, parts_guard, renews, .. } => {
                // Insert the body parts first, so that a reader that finds the object also finds all its parts.
                let mut rejected_hashes =
                    self.insert_parts(parts_guard.iter().flat_map(PartsGuard::last_batch));
                let mut is_rejected = false;
                let location = description.location();
                // An overwritten key inherits its use count. A new key starts at 1 if it was recently evicted (has a ghost entry). For a
                // multi-part body, the ghost entry was consumed earlier.
                let use_count = previous.map_or_else(
                    || u64::from(self.catalog.ghosts.take(description.hash)),
                    Location::use_count,
                );
                match self.insert_entry(description.hash, location.with_use_count(use_count)) {
                    // Undo the metadata update: the object was evicted after the change was accepted, and its body is being removed.
                    Ok(None) if renews => {
                        self.catalog.release_extent(self.catalog.index.remove(description.hash));
                        is_rejected = true;
                    }
                    Ok(old_location) => {
                        parts_guard.into_iter().for_each(PartsGuard::disarm);
                        // Free the replaced object's body parts, unless this is a metadata update that still uses them.
                        match old_location {
                            Some(old) if renews => self.catalog.forget_description(old),
                            Some(old) => self.catalog.queue_orphaned_parts(old),
                            None => {}
                        }
                    }
                    Err(IndexFull) => is_rejected = true,
                }
                rejected_hashes.extend(is_rejected.then_some(description.hash));
                self.catalog.counters.stores.add(u64::from(!renews));
                if !renews || upload.changes_tags {
                    self.keys.add(
                        &description.meta.key,
                        description.meta.tags.iter().map(String::as_str),
                        description.hash,
                    );
                }
                // Do not report the store if a purge already covers it, because observers have been notified of that purge.
                if !renews && !self.catalog.rules.is_purged(&description) {
                    self.catalog.observer.stored(&description.meta.key, &description.meta);
                    if is_rejected {
                        self.catalog.observer.removed(&description.meta.key, Removal::Evicted);
                    }
                }
                self.catalog.descriptions.insert(description);
                // Unregister the upload only now that the object is in the index, where a purge's cleanup will find it.
                drop(upload);
                rejected_hashes
            }
            IndexChange::InsertParts(parts) => self.insert_parts(&parts),
            IndexChange::Move { hash, to, .. } => match self.insert_entry(hash, to) {
                Ok(Some(_)) => Vec::new(),
                // The entry was dropped after the move was accepted. Remove it again, because a purge's cleanup may rely on it being gone.
                Ok(None) => {
                    self.catalog.release_extent(self.catalog.index.remove(hash));
                    vec![hash]
                }
                Err(IndexFull) => vec![hash],
            },
            IndexChange::Remove { hash, why: cause, .. } => {
                self.catalog.release_replaced(self.catalog.index.remove(hash));
                self.report_removal(cause, previous.is_some());
                Vec::new()
            }
            IndexChange::RemoveParts(hashes) => {
                for hash in hashes {
                    self.catalog.release_extent(self.catalog.index.remove(hash));
                }
                Vec::new()
            }
            IndexChange::FreeSegment { .. } => Vec::new(),
            IndexChange::Purge { rule, tally } => {
                let purge = (!tally.is_retry).then(|| Purge::from_scope(&rule.scope));
                self.catalog.rules.apply(rule, tally);
                if let Some(purge) = purge {
                    self.catalog.observer.purged(&purge);
                }
                Vec::new()
            }
        }
    }

    /// Inserts parts of a large body into the index. Returns the key hashes of the parts that did not fit.
    fn insert_parts<'a>(&self, parts: impl IntoIterator<Item = &'a NewPart>) -> Vec<u64> {
        let try_insert = |part: &NewPart| {
            self.insert_entry(part.hash, part.location).err().map(|IndexFull| part.hash)
        };
        parts.into_iter().filter_map(try_insert).collect()
    }

    /// Counts a removal and reports it to the cache's event listener. The `cause` determines which counter and event apply, if any.
    /// `was_indexed` is true if the key was in the index.
    fn report_removal(&self, cause: RemovalCause, was_indexed: bool) {
        match cause {
            RemovalCause::Swept => {}
            RemovalCause::Discarded | RemovalCause::SilentFlushed => {
                self.catalog.counters.removes.add(u64::from(was_indexed));
            }
            RemovalCause::Removed { key, live } => {
                if live && was_indexed {
                    self.catalog.counters.removes.add(1);
                    self.catalog.observer.removed(&key, Removal::Removed);
                }
            }
            RemovalCause::Evicted { key } => {
                self.catalog.counters.evictions.add(1);
                self.catalog.observer.removed(&key, Removal::Evicted);
            }
            RemovalCause::Purged { key, live } => {
                self.catalog.counters.purged.add(u64::from(live && was_indexed));
                self.catalog.observer.purged(&Purge::Key(key));
            }
        }
    }

    /// Inserts or replaces an index entry, updates the segments' live byte counts, and returns the previous location. If the index is full,
    /// which eviction normally prevents, removes any old entry for `hash` and fails.
    fn insert_entry(&self, hash: u64, location: Location) -> Result<Option<Location>, IndexFull> {
        let has_room = self.catalog.index.len() < self.catalog.max_entries
            || self.catalog.index.find(hash).is_some();
        let insert_result =
            if has_room { self.catalog.index.insert(hash, location) } else { Err(IndexFull) };
        let previous = insert_result.inspect_err(|IndexFull| {
            self.catalog.release_extent(self.catalog.index.remove(hash));
            self.catalog.counters.evictions.add(1);
            self.catalog.counters.index_evictions.add(1);
        })?;
        self.catalog.add_live_bytes(hash, location);
        self.catalog.release_extent(previous);
        Ok(previous)
    }
}

#[cfg(test)]
mod tests;
