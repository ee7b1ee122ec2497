//! The feed thread's private copy of the ring buffer, and its table of filters. Both are read for every subscriber, so the thread owns them
//! to avoid locking.
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use straightway_codec::event::Kind;

use super::filter::Filter;
use super::ring::{EventRing, EventSlot, URGENT_PRIORITY};

/// The feed thread's private copy of the event ring buffer, which it reads without locking. [`Self::catch_up`] updates the copy.
#[derive(Debug, Default)]
pub(super) struct RingView {
    slots: VecDeque<Arc<EventSlot>>,
    next: u64,
    urgent: VecDeque<Arc<EventSlot>>,
}

impl RingView {
    /// Updates this view to match `ring`. Returns whether anything changed.
    pub(super) fn catch_up(&mut self, ring: &EventRing) -> bool {
        let oldest = ring.oldest_offset();
        let next = ring.next_offset();
        let changed = next != self.next || oldest != self.oldest_offset();
        if changed {
            for slot in ring.iter_from(self.next) {
                self.slots.push_back(slot.clone());
                if slot.priority >= URGENT_PRIORITY {
                    self.urgent.push_back(slot.clone());
                }
            }
            self.next = next;
            while self.slots.front().is_some_and(|slot| slot.offset < oldest) {
                self.slots.pop_front();
            }
            while self.urgent.front().is_some_and(|slot| slot.offset < oldest) {
                self.urgent.pop_front();
            }
        }
        changed
    }

    /// The offset after the newest event.
    pub(super) fn next_offset(&self) -> u64 {
        self.next
    }

    /// The offset of the oldest event.
    pub(super) fn oldest_offset(&self) -> u64 {
        self.next - self.slots.len() as u64
    }

    pub(super) fn iter_from(&self, offset: u64) -> impl Iterator<Item = &Arc<EventSlot>> {
        let skip = offset.saturating_sub(self.oldest_offset());
        self.slots.range(usize::try_from(skip).unwrap_or(usize::MAX).min(self.slots.len())..)
    }

    /// Returns the first high-priority event, such as a purge, after `offset`.
    pub(super) fn urgent_after(&self, offset: u64) -> Option<&Arc<EventSlot>> {
        let at = self.urgent.partition_point(|slot| slot.offset <= offset);
        self.urgent.get(at)
    }
}

/// The filters in use. Subscribers with equal filters share one entry, which evaluates each event once.
#[derive(Debug, Default)]
pub(super) struct FilterTable {
    by_value: HashMap<Filter, u32>,
    entries: HashMap<u32, SharedFilter>,
    /// The ID for the next new filter. IDs are never reused, because event batches are cached by filter ID. With a reused ID, a new filter
    /// could get a removed filter's batch.
    next: u32,
}

#[derive(Debug)]
struct SharedFilter {
    filter: Filter,
    users: usize,
    /// The offset of the first event whose filter result is cached in `verdicts`.
    from: u64,
    verdicts: VecDeque<bool>,
}

impl FilterTable {
    pub(super) fn acquire(&mut self, filter: Filter) -> u32 {
        if let Some(id) = self.by_value.get(&filter) {
            if let Some(entry) = self.entries.get_mut(id) {
                entry.users += 1;
            }
            return *id;
        }
        let id = self.next;
        self.next = self.next.wrapping_add(1);
        let entry =
            SharedFilter { filter: filter.clone(), users: 1, from: 0, verdicts: VecDeque::new() };
        self.entries.insert(id, entry);
        self.by_value.insert(filter, id);
        id
    }

    pub(super) fn release(&mut self, id: u32) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.users -= 1;
        if entry.users == 0 {
            self.by_value.remove(&entry.filter);
            self.entries.remove(&id);
        }
    }

    pub(super) fn wants_kind(&self, id: u32, kind: Kind) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.filter.wants(kind))
    }

    /// Whether the filter accepts an event.
    pub(super) fn wants(&mut self, id: u32, slot: &EventSlot) -> bool {
        let Some(entry) = self.entries.get_mut(&id) else { return false };
        if entry.users == 1 {
            return entry.filter.matches(slot);
        }
        let end = entry.from + entry.verdicts.len() as u64;
        if slot.offset > end || entry.verdicts.is_empty() {
            entry.verdicts.clear();
            entry.from = slot.offset;
        }
        let end = entry.from + entry.verdicts.len() as u64;
        if slot.offset == end {
            let verdict = entry.filter.matches(slot);
            entry.verdicts.push_back(verdict);
            return verdict;
        }
        let index = slot.offset.checked_sub(entry.from).and_then(|at| usize::try_from(at).ok());
        match index.and_then(|index| entry.verdicts.get(index)) {
            Some(verdict) => *verdict,
            // The event is older than the cached results, as happens when a subscriber resumes from an earlier offset. Evaluate the filter
            // directly.
            None => entry.filter.matches(slot),
        }
    }

    /// Drops the cached filter results for events before the offset `oldest`.
    pub(super) fn forget_before(&mut self, oldest: u64) {
        for entry in self.entries.values_mut().filter(|entry| !entry.verdicts.is_empty()) {
            while entry.from < oldest && entry.verdicts.pop_front().is_some() {
                entry.from += 1;
            }
        }
    }
}
