//! The reclaimer: one thread that frees segments, beginning with those without live objects.
//!
//! A segment is freed in four steps. First, it is marked as draining, though readers may still pin it. Second, its surviving objects
//! ([`crate::evict::turn`]) are copied to another segment and moved in the index ([`crate::evict::evacuate`]). Third, the freeing is
//! journaled and flushed, so that a crash cannot bring back an evicted object after a newer version was stored. Finally, the segment
//! becomes free when its last pin is released. A segment of mostly recently used objects moves to the main queue instead, and a segment of
//! mostly protected objects is excluded from eviction ([`crate::evict::kept`]).
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::durable::change::IndexChange;
use crate::evict::EvictionContext;
use crate::evict::allowance::CopyBudget;
use crate::evict::evacuate::Evacuator;
use crate::evict::order::{ChoiceLimits, ReclaimChoice};
use crate::evict::owners::VictimObject;
use crate::evict::survey::SegmentSelector;
use crate::evict::turn::SegmentEviction;
use crate::format::location::Location;
use crate::format::units::UNIT_BYTES;
use crate::meta::Version;
use crate::observe::Removal;
use crate::segment::reserve::{ReclaimWork, SegmentAllocator, low_watermark};
use crate::segment::space::Segment;
use crate::state::catalog::Catalog;
use crate::state::ghosts::EvictedObject;

/// How long eviction may fail to make space for a waiting writer before long-running readers are asked to release their segments.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// Eviction counts as stuck once more than this many consecutive attempts have gained no space and [`NO_PROGRESS_TIMEOUT`] has elapsed.
const MAX_NO_PROGRESS_ATTEMPTS: u32 = 8;
/// The delay between eviction attempts while they keep failing to gain space. Each attempt costs copies and a flush.
const NO_PROGRESS_DELAY: Duration = Duration::from_millis(20);

/// For how long after opening a file with damaged keeps nothing is evicted in advance, so that their owner can write them again.
const LOST_KEEPS_GRACE: Duration = Duration::from_secs(30);

/// Maximum number of failed attempts to empty a segment in one call of [`Reclaimer::free_some`].
const MAX_FAILURES: u32 = 4;
/// Maximum number of segments without live objects that are freed with one journal flush.
const MAX_FREED_PER_FLUSH: u32 = 8;
/// Maximum number of consecutive segments that get a second chance because their objects are in use. The next segment is evicted
/// regardless, so that a writer never waits for a scan of a large cache.
const MAX_SECOND_CHANCES: u32 = 256;
/// Maximum number of segments that eviction skips in one queue (probation or main) before it switches to the other queue. A segment is
/// skipped if it is full of unevictable objects. Each skip reads the segment's headers from disk, and a queue may begin with thousands of
/// such segments.
const MAX_SET_ASIDE: u32 = 8;
/// Maximum number of segments that one call of [`Reclaimer::check_maybe_kept`] scans for objects that are protected from eviction.
const MAX_KEPT_SCANS_PER_CALL: u32 = 4;
/// The minimum size of the probation queue (new objects), as a percentage of the used space. If the oldest segments of the main queue
/// (reused objects) are still in use, eviction shrinks the probation queue instead, down to this size.
const MIN_PROBATION_PERCENT: u64 = 5;

/// Runs the eviction thread until [`SpaceWaitQueue::stop`](crate::segment::reserve::SpaceWaitQueue::stop) is called.
pub(crate) fn run(eviction: &Arc<EvictionContext>) {
    let evacuator = match Evacuator::new(eviction) {
        Ok(evacuator) => evacuator,
        Err(error) => {
            return tracing::error!(%error, "the reclaimer could not allocate its copy buffer and has stopped, so no space will be freed; restart with more memory");
        }
    };
    let mut reclaimer = Reclaimer {
        eviction,
        catalog: &eviction.catalog,
        segments: &eviction.segments,
        draining_segments: Vec::new(),
        evacuator,
        survey: SegmentSelector::new(&eviction.catalog),
        copy_budget: CopyBudget::new(eviction.disk.layout.capacity()),
        warned_index_full: false,
        no_progress_since: None,
    };
    let has_lost_keeps = eviction.catalog.keeps.lost_records.load(Ordering::Relaxed) > 0;
    let started_at = Instant::now();
    while let Some(work) = eviction.segments.demand.wait(!reclaimer.draining_segments.is_empty()) {
        reclaimer.free_drained();
        match work {
            ReclaimWork::Reserve(len) => reclaimer.serve_waiting_writer(len),
            ReclaimWork::FreeAhead if has_lost_keeps && started_at.elapsed() < LOST_KEEPS_GRACE => {
            }
            ReclaimWork::FreeAhead => {
                reclaimer.no_progress_since = None;
                reclaimer.free_in_advance();
            }
        }
    }
}

struct Reclaimer<'a> {
    eviction: &'a Arc<EvictionContext>,
    catalog: &'a Catalog,
    segments: &'a Arc<SegmentAllocator>,
    /// The segments that have been emptied, but cannot be reused until their last reader finishes.
    draining_segments: Vec<u32>,
    evacuator: Evacuator<'a>,
    survey: SegmentSelector<'a>,
    copy_budget: CopyBudget,
    /// Whether the warning about a full index has been logged.
    warned_index_full: bool,
    /// When eviction first failed to make space for the waiting writers, and the number of attempts since. `None` while eviction succeeds.
    no_progress_since: Option<(Instant, u32)>,
}

impl<'a> Reclaimer<'a> {
    /// Reserves `len` bytes for the writer that has waited longest, evicting segments first if there is no free space.
    fn serve_waiting_writer(&mut self, len: u64) {
        let no_progress_since = self.no_progress_since.take();
        if self.segments.serve_first_waiter() {
            return;
        }
        let regions = self.segments.space.lock().map.regions_for(len);
        let emptied_segment =
            if regions == 1 { self.free_some(1) } else { self.free_adjacent_regions(regions) };
        if emptied_segment {
            self.free_drained();
            // Retry at once if copied objects used up the freed space. If readers still pin that space, their release wakes this thread
            // instead.
            let is_served = self.segments.serve_first_waiter();
            self.segments.demand.wake_again_if(!is_served && self.draining_segments.is_empty());
            if is_served {
                return;
            }
        }
        // Count the attempt as failed even if a segment was emptied. While readers pin all other segments, internal data can be moved
        // endlessly without gaining space.
        let (since, attempts) = no_progress_since.unwrap_or_else(|| (Instant::now(), 0));
        self.no_progress_since = Some((since, attempts.saturating_add(1)));
        // Require many attempts as well as the timeout. On a slow disk, a few useful compactions can exceed the timeout.
        let is_stuck = attempts > MAX_NO_PROGRESS_ATTEMPTS && since.elapsed() > NO_PROGRESS_TIMEOUT;
        if !emptied_segment || is_stuck {
            self.survey.kept_segments.lower_excess_tolerance();
            self.eviction.unpin_unfinished(true);
            self.segments.demand.set_starved(true);
        }
        if emptied_segment && is_stuck {
            std::thread::sleep(NO_PROGRESS_DELAY);
        }
    }

    /// Frees segments in advance, until enough regions are free and the index is no longer nearly full.
    fn free_in_advance(&mut self) {
        let target_regions = low_watermark(self.catalog.layout.regions);
        let initial_entries = self.catalog.index.len();
        for _ in 0..target_regions {
            let missing_regions = target_regions.saturating_sub(self.free_or_draining_regions());
            let is_index_full = self.catalog.is_index_nearly_full();
            self.warn_if_index_full(is_index_full);
            if missing_regions == 0 && !is_index_full {
                return;
            }
            if !self.free_some(missing_regions.clamp(1, MAX_FREED_PER_FLUSH)) {
                return;
            }
            self.free_drained();
            if self.segments.demand.wake_if_writers_wait() {
                return;
            }
        }
        // Return to serve waiting writers, and schedule another round only if it can help. Unevictable objects may leave the index nearly
        // full forever.
        let catalog = self.catalog;
        let may_gain = catalog.index.len() < initial_entries || catalog.keep_table().is_none();
        catalog.segments.demand.wake_again_if(catalog.is_index_nearly_full() && may_gain);
    }

    fn free_or_draining_regions(&self) -> u32 {
        let map = &self.segments.space.lock().map;
        let emptied =
            self.draining_segments.iter().filter_map(|first_region| map.segment(*first_region));
        map.free_regions() + emptied.map(|segment| segment.region_count).sum::<u32>()
    }

    fn warn_if_index_full(&mut self, is_index_full: bool) {
        if is_index_full && !self.warned_index_full {
            tracing::warn!(
                entries = self.catalog.index.len(),
                "the index is full: the oldest objects are evicted although there is space; raise --index-memory, or make a new cache file if an earlier version made this one"
            );
        }
        self.warned_index_full |= is_index_full;
    }

    /// Empties the next segment chosen for eviction. Segments without live objects are emptied in a batch of up to `count`. Returns `false`
    /// if no segment could be emptied.
    fn free_some(&mut self, count: u32) -> bool {
        self.eviction.unpin_unfinished(false);
        let catalog = self.catalog;
        let _eviction_guard = catalog.keeps.eviction_lock.lock();
        self.survey.kept_segments.reload_keeps();
        self.check_maybe_kept();
        // Disable compaction while the index is nearly full, because copying objects frees no index entries.
        let is_index_full = catalog.is_index_nearly_full();
        let free_regions = u64::from(catalog.segments.space.lock().map.free_regions());
        let mut limits = ChoiceLimits {
            max_dead_segments: count as usize,
            free_bytes: if is_index_full { 0 } else { free_regions * catalog.layout.region_size },
            probation_percent: catalog.ghosts.probation_percent(),
        };
        let mut second_chances = 0;
        let mut set_aside_count = 0;
        let mut failures = 0;
        while failures < MAX_FAILURES {
            let segment_evictions = match self.survey.choose(limits) {
                None => return false,
                Some(ReclaimChoice::Dead(first_regions)) => self.begin_evictions(&first_regions),
                Some(ReclaimChoice::Sparse(first_region)) => {
                    let mut segment_eviction = SegmentEviction::begin(self.eviction, first_region);
                    if let Some(segment_eviction) = &mut segment_eviction {
                        self.survey.kept_segments.protect_kept(segment_eviction);
                    }
                    segment_eviction.map(SegmentEviction::compact).into_iter().collect()
                }
                Some(ReclaimChoice::Oldest(first_region)) => {
                    let mut segment_eviction = SegmentEviction::begin(self.eviction, first_region)
                        .map(SegmentEviction::gather_use_counts);
                    if let Some(segment_eviction) = segment_eviction.take_if(|segment_eviction| {
                        second_chances < MAX_SECOND_CHANCES && segment_eviction.is_mostly_used()
                    }) {
                        if segment_eviction.segment.kind.is_main() {
                            limits.probation_percent = MIN_PROBATION_PERCENT;
                        }
                        segment_eviction.give_second_chance();
                        self.cancel_eviction(&segment_eviction.segment);
                        second_chances += 1;
                        continue;
                    }
                    let Some(segment_eviction) = segment_eviction else {
                        failures += 1;
                        continue;
                    };
                    let other_queue_percent =
                        if segment_eviction.segment.kind.is_main() { 0 } else { 100 };
                    let Some(segment_eviction) =
                        self.set_aside_or_select(segment_eviction, is_index_full)
                    else {
                        set_aside_count += 1;
                        if set_aside_count == MAX_SET_ASIDE {
                            limits.probation_percent = other_queue_percent;
                        }
                        continue;
                    };
                    // If there is no room to copy this segment's protected objects, make the next attempt use the other queue.
                    if !segment_eviction.kept_hashes.is_empty() {
                        limits.probation_percent = other_queue_percent;
                    }
                    vec![segment_eviction]
                }
            };
            if self.empty_segments(segment_evictions, is_index_full) {
                return true;
            }
            // Not all objects could be copied. Disable compaction, so that the remaining attempts evict the oldest segment.
            limits.free_bytes = 0;
            failures += 1;
        }
        false
    }

    /// Scans a few segments before eviction reaches them. If a segment is full of protected objects, takes it out of the eviction queues.
    /// It would otherwise inflate the main queue, which is meant for reused objects, and would stay there after the protection ends.
    fn check_maybe_kept(&mut self) {
        for _ in 0..MAX_KEPT_SCANS_PER_CALL {
            let Some(first_region) = self.survey.next_maybe_kept() else { return };
            // Do not demote a pinned segment. It may hold parts of an unfinished upload, which the scan misses because they are not in the
            // index yet.
            let is_pinned = self.segments.pins.is_pinned(first_region);
            let Some(mut segment_eviction) = SegmentEviction::begin(self.eviction, first_region)
            else {
                continue;
            };
            let kept_segments = &mut self.survey.kept_segments;
            let content = kept_segments.protect_kept(&mut segment_eviction);
            if kept_segments.is_nearly_all_kept(&segment_eviction.segment, &content) {
                kept_segments.set_aside(first_region, content);
            } else if !is_pinned {
                kept_segments.demote(first_region);
            }
            self.cancel_eviction(&segment_eviction.segment);
        }
    }

    /// Empties `regions` adjacent regions, choosing the range that is cheapest to evict. Returns `false` if no segment could be emptied.
    fn free_adjacent_regions(&mut self, regions: u32) -> bool {
        let _eviction_guard = self.catalog.keeps.eviction_lock.lock();
        self.survey.kept_segments.reload_keeps();
        let first_regions = self.survey.choose_contiguous(regions);
        let segment_evictions = self.begin_evictions(&first_regions);
        self.empty_segments(segment_evictions, false)
    }

    /// Starts to evict the given segments, even if their objects were recently used. `first_regions` identifies each segment by its first
    /// region. Skips segments that are full of unevictable objects.
    fn begin_evictions(&mut self, first_regions: &[u32]) -> Vec<SegmentEviction<'a>> {
        let eviction = self.eviction;
        let segment_evictions = first_regions
            .iter()
            .filter_map(|first_region| SegmentEviction::begin(eviction, *first_region));
        segment_evictions
            .filter_map(|segment_eviction| {
                self.set_aside_or_select(segment_eviction.gather_use_counts(), false)
            })
            .collect()
    }

    /// Chooses which objects to copy out of a segment before it is freed. If the segment is full of protected objects, excludes it
    /// from eviction instead and returns `None`. `is_index_full` is true if the goal is to free index entries rather than disk space.
    fn set_aside_or_select(
        &mut self,
        mut segment_eviction: SegmentEviction<'a>,
        is_index_full: bool,
    ) -> Option<SegmentEviction<'a>> {
        let kept_segments = &mut self.survey.kept_segments;
        let content = kept_segments.protect_kept(&mut segment_eviction);
        if kept_segments.is_nearly_all_kept(&segment_eviction.segment, &content)
            || is_index_full && segment_eviction.is_all_kept()
        {
            kept_segments.set_aside(segment_eviction.segment.first_region, content);
            self.cancel_eviction(&segment_eviction.segment);
            return None;
        }
        Some(segment_eviction.select_survivors(&mut self.copy_budget))
    }

    /// Copies the surviving objects out of the segments in `segment_evictions`, evicts the other objects, and frees the segments with one
    /// flush. `is_index_full` is true if the goal is to free index entries. Returns `false` if no segment was emptied.
    fn empty_segments(
        &mut self,
        mut segment_evictions: Vec<SegmentEviction<'_>>,
        is_index_full: bool,
    ) -> bool {
        let eviction = self.eviction;
        segment_evictions.retain(|segment_eviction| self.evacuate(segment_eviction));
        let victims = segment_evictions.iter().flat_map(|segment_eviction| {
            segment_eviction
                .victims()
                .into_iter()
                .map(|evicted| (evicted, &segment_eviction.segment))
        });
        let victims: Vec<(VictimObject, &Segment)> = victims.collect();
        let mut changes: Vec<IndexChange> =
            victims.iter().map(|(victim, _)| victim.header_removal()).collect();
        changes.extend(victims.iter().flat_map(|(victim, _)| victim.part_removals()));
        let first_free_change = changes.len();
        for Segment { seq, first_region: first, .. } in
            segment_evictions.iter().map(|segment_eviction| &segment_eviction.segment)
        {
            if let Some(segment) = eviction.segments.space.lock().map.segment_mut(*first) {
                segment.is_freeing = true;
            }
            changes.push(IndexChange::FreeSegment { seq: *seq, first: *first });
        }
        let changes = changes.into_iter().map(|change| (change, None)).collect();
        let outcomes = eviction.committer.commit_batch_blocking(changes);
        for ((victim, segment), _) in
            victims.into_iter().zip(&outcomes).filter(|(_, was_applied)| **was_applied)
        {
            self.add_ghost(victim.record.hash, victim.record.meta.len, victim.is_used(), segment);
            eviction.catalog.counters.index_evictions.add(u64::from(is_index_full));
            self.survey.add_evicted_bytes(&victim.extents);
        }
        let mut emptied_any = false;
        for (segment_eviction, is_freed) in
            segment_evictions.into_iter().zip(&outcomes[first_free_change..])
        {
            if !is_freed {
                tracing::error!(
                    "the freeing of a segment could not be journaled; its space is not reused yet"
                );
                self.cancel_eviction(&segment_eviction.segment);
                continue;
            }
            for (hash, location) in segment_eviction.extents {
                if eviction.catalog.index.remove_if(hash, location)
                    && !location.is_part_or_internal()
                {
                    self.record_eviction(hash, location, &segment_eviction.segment, is_index_full);
                    eviction.catalog.queue_orphaned_parts(location);
                }
            }
            self.draining_segments.push(segment_eviction.segment.first_region);
            emptied_any = true;
        }
        emptied_any
    }

    /// Copies the objects that survive eviction out of a segment. If any data that must survive might have been left behind, cancels the
    /// eviction and returns `false`.
    fn evacuate(&mut self, segment_eviction: &SegmentEviction<'_>) -> bool {
        let segments = self.segments;
        // Start copying only if all protected objects fit. A partial copy would use up the last free regions, and leave no room to empty
        // any other segment.
        let free_regions = u64::from(segments.space.lock().map.free_regions().max(1));
        let has_room =
            segment_eviction.kept_bytes <= free_regions * self.catalog.layout.region_size;
        let may_empty = has_room && !segment_eviction.may_hide_kept;
        if may_empty {
            segments.pins.mark_draining(segment_eviction.segment.first_region);
            let must_finish = segment_eviction.is_compaction || segment_eviction.kept_bytes > 0;
            segments.space.lock().map.set_copying_live(must_finish);
            self.evacuator.run(segment_eviction);
            segments.space.lock().map.set_copying_live(false);
        }
        let is_stuck = !may_empty || segment_eviction.is_stuck();
        if is_stuck {
            self.cancel_eviction(&segment_eviction.segment);
            if has_room && segment_eviction.may_hide_kept {
                // A read failed. Move the segment to the back of its queue without marking it as stuck, so that it can be compacted once
                // reads work again.
                segments.space.lock().map.mark_newest(segment_eviction.segment.first_region);
            } else {
                self.survey.mark_stuck(segment_eviction.segment.first_region);
            }
        }
        !is_stuck
    }

    /// Cancels the eviction of `segment`, and returns it to normal use.
    fn cancel_eviction(&self, segment: &Segment) {
        let mut space = self.segments.space.lock();
        if let Some(segment) = space.map.segment_mut(segment.first_region) {
            segment.is_draining = false;
            segment.is_freeing = false;
        }
        self.segments.pins.seal(segment.first_region);
    }

    fn record_eviction(
        &self,
        hash: u64,
        location: Location,
        segment: &Segment,
        is_index_full: bool,
    ) {
        let catalog = self.catalog;
        catalog.counters.evictions.add(1);
        catalog.counters.index_evictions.add(u64::from(is_index_full));
        self.add_ghost(hash, location.size_units() * UNIT_BYTES, location.use_count() > 0, segment);
        let version = Version { unit: location.offset_units(), seq: segment.seq };
        if let Some(description) = catalog.descriptions.find(version) {
            catalog.descriptions.remove(version);
            catalog.observer.removed(&description.meta.key, Removal::Evicted);
        }
    }

    fn add_ghost(&self, hash: u64, bytes: u64, is_used: bool, segment: &Segment) {
        let from_main = segment.kind.is_main();
        let unused_since = (!is_used).then_some(segment.eviction_order);
        self.catalog.ghosts.add(EvictedObject { hash, bytes, from_main, unused_since });
    }

    /// Frees the emptied segments that have no readers any more.
    fn free_drained(&mut self) {
        let segments = self.segments;
        self.draining_segments.retain(|first_region| {
            // Free the segment in the pin table first, which keeps new readers out. Only then free it in the space map, which lets writers
            // reuse it.
            let is_freed = segments.pins.try_free(*first_region);
            if is_freed {
                segments.last_hits.forget(*first_region);
                segments.space.lock().map.free(*first_region);
            }
            !is_freed
        });
    }
}
