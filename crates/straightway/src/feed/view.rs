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
    next_offset: u64,
    urgent_slots: VecDeque<Arc<EventSlot>>,
}

impl RingView {
    /// Updates this view to match `ring`. Returns whether anything changed.
    pub(super) fn catch_up(&mut self, ring: &EventRing) -> bool {
        let oldest_offset = ring.oldest_offset();
        let next_offset = ring.next_offset();
        let has_changed = next_offset != self.next_offset || oldest_offset != self.oldest_offset();
        if has_changed {
            for slot in ring.iter_from(self.next_offset) {
                self.slots.push_back(slot.clone());
                if slot.priority >= URGENT_PRIORITY {
                    self.urgent_slots.push_back(slot.clone());
                }
            }
            self.next_offset = next_offset;
            while self.slots.front().is_some_and(|slot| slot.offset < oldest_offset) {
                self.slots.pop_front();
            }
            while self.urgent_slots.front().is_some_and(|slot| slot.offset < oldest_offset) {
                self.urgent_slots.pop_front();
            }
        }
        has_changed
    }

    /// The offset after the newest event.
    pub(super) fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// The offset of the oldest event.
    pub(super) fn oldest_offset(&self) -> u64 {
        self.next_offset - self.slots.len() as u64
    }

    pub(super) fn iter_from(&self, offset: u64) -> impl Iterator<Item = &Arc<EventSlot>> {
        let skip = offset.saturating_sub(self.oldest_offset());
        self.slots.range(usize::try_from(skip).unwrap_or(usize::MAX).min(self.slots.len())..)
    }

    /// Returns the first high-priority event, such as a purge, after `offset`.
    pub(super) fn urgent_after(&self, offset: u64) -> Option<&Arc<EventSlot>> {
        let index = self.urgent_slots.partition_point(|slot| slot.offset <= offset);
        self.urgent_slots.get(index)
    }
}

/// The filters in use. Subscribers with equal filters share one entry, which evaluates each event once.
#[derive(Debug, Default)]
pub(super) struct FilterTable {
    id_by_filter: HashMap<Filter, u32>,
    entries: HashMap<u32, SharedFilter>,
    /// The ID for the next new filter. IDs are never reused, because event batches are cached by filter ID. With a reused ID, a new filter
    /// could get a removed filter's batch.
    next_id: u32,
}

#[derive(Debug)]
struct SharedFilter {
    filter: Filter,
    ref_count: usize,
    /// The offset of the first event whose filter result is in `cached_results`.
    first_offset: u64,
    cached_results: VecDeque<bool>,
}

impl FilterTable {
    pub(super) fn acquire(&mut self, filter: Filter) -> u32 {
        if let Some(id) = self.id_by_filter.get(&filter) {
            if let Some(entry) = self.entries.get_mut(id) {
                entry.ref_count += 1;
            }
            return *id;
        }
        let id = self.next_id;
        self.next_id = self.next_id.wrapping_add(1);
        let entry = SharedFilter {
            filter: filter.clone(),
            ref_count: 1,
            first_offset: 0,
            cached_results: VecDeque::new(),
        };
        self.entries.insert(id, entry);
        self.id_by_filter.insert(filter, id);
        id
    }

    pub(super) fn release(&mut self, id: u32) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.ref_count -= 1;
        if entry.ref_count == 0 {
            self.id_by_filter.remove(&entry.filter);
            self.entries.remove(&id);
        }
    }

    pub(super) fn accepts_kind(&self, id: u32, kind: Kind) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.filter.accepts_kind(kind))
    }

    /// Whether the filter accepts an event.
    pub(super) fn accepts(&mut self, id: u32, slot: &EventSlot) -> bool {
        let Some(entry) = self.entries.get_mut(&id) else { return false };
        if entry.ref_count == 1 {
            return entry.filter.matches(slot);
        }
        let end_offset = entry.first_offset + entry.cached_results.len() as u64;
        if slot.offset > end_offset || entry.cached_results.is_empty() {
            entry.cached_results.clear();
            entry.first_offset = slot.offset;
        }
        let end_offset = entry.first_offset + entry.cached_results.len() as u64;
        if slot.offset == end_offset {
            let is_match = entry.filter.matches(slot);
            entry.cached_results.push_back(is_match);
            return is_match;
        }
        let index = slot
            .offset
            .checked_sub(entry.first_offset)
            .and_then(|distance| usize::try_from(distance).ok());
        match index.and_then(|index| entry.cached_results.get(index)) {
            Some(is_match) => *is_match,
            // The event is older than the cached results, as happens when a subscriber resumes from an earlier offset. Evaluate the filter
            // directly.
            None => entry.filter.matches(slot),
        }
    }

    /// Drops the cached filter results for events before `oldest_offset`.
    pub(super) fn forget_before(&mut self, oldest_offset: u64) {
        for entry in self.entries.values_mut().filter(|entry| !entry.cached_results.is_empty()) {
            while entry.first_offset < oldest_offset && entry.cached_results.pop_front().is_some() {
                entry.first_offset += 1;
            }
        }
    }
}
