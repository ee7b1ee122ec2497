//! The reclaimer: one thread that frees segments, beginning with those without live objects.
//!
//! A segment is freed in four steps. It is marked as draining, while readers may still pin it. Objects worth keeping
//! are copied to another segment and moved in the index ([`crate::evict::evacuate`]). The freeing is journaled and flushed,
//! because a crash could otherwise bring back an evicted object after a newer version of it was stored. The segment
//! becomes free when its last pin is released. A segment with mostly used objects is not copied, but stays for another
//! round.
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::durable::change::Change;
use crate::evict::Eviction;
use crate::evict::evacuate::{Evacuation, MAX_CHANGES};
use crate::evict::policy::{self, Reason, SegmentView};
use crate::format::location::{Location, Role};
use crate::format::units::UNIT_BYTES;
use crate::meta::Version;
use crate::observe::Removal;
use crate::segment::reserve::{Work, low_water};
use crate::segment::space::{Segment, SpaceMap};

/// Failed attempts to empty segments after which a request has to wait.
const MAX_FAILURES: u32 = 4;
/// Segments that are emptied together: they share a walk over the index and a flush.
const MOST_AT_ONCE: u32 = 8;
/// A segment stays if at least this share of it was used.
const SPARE_SHARE: (u64, u64) = (1, 2);

/// The reclaimer's thread: returns after [`Demand::stop`](crate::segment::reserve::Demand::stop).
pub(crate) fn run(eviction: &Arc<Eviction>) {
    let evacuation = match Evacuation::new(eviction) {
        Ok(evacuation) => evacuation,
        Err(error) => {
            return tracing::error!(%error, "the reclaimer could not allocate its copy buffer and has stopped, so no space will be freed; restart with more memory");
        }
    };
    let mut reclaimer = Reclaimer {
        eviction,
        draining: Vec::new(),
        evacuation,
        crowded: false,
        stuck: HashMap::new(),
    };
    while let Some(work) = eviction.catalog.segments.demand.wait(!reclaimer.draining.is_empty()) {
        reclaimer.free_drained();
        match work {
            Work::Reserve(len) => reclaimer.serve(len),
            Work::FreeAhead => reclaimer.fill_up(),
        }
    }
}

struct Reclaimer<'a> {
    eviction: &'a Arc<Eviction>,
    /// Emptied segments that readers still hold.
    draining: Vec<u32>,
    evacuation: Evacuation<'a>,
    /// Whether it was logged that the index is full.
    crowded: bool,
    /// Segments that could not be emptied, by leader, with their numbers and live bytes.
    stuck: HashMap<u32, (u64, u64)>,
}

/// A draining segment, with the extents in it that the index points to.
struct Emptied {
    segment: Segment,
    extents: Vec<(u64, Location)>,
}

impl Reclaimer<'_> {
    /// Reserves space for the writer that has waited longest. Frees segments first if there is none.
    fn serve(&mut self, len: u64) {
        if self.eviction.catalog.segments.hand_over() {
            return;
        }
        let regions = self.eviction.catalog.segments.space.lock().map.regions_for(len);
        let made = if regions == 1 { self.free_some(1) } else { self.free_run(regions) };
        if made {
            self.free_drained();
            self.eviction.catalog.segments.hand_over();
        } else {
            self.eviction.unpin_unfinished(true);
            self.eviction.catalog.segments.demand.set_pressed(true);
        }
    }

    /// Frees segments ahead of need, and while the index is too full.
    fn fill_up(&mut self) {
        let target = low_water(self.eviction.disk.layout.regions);
        for _ in 0..target {
            let missing = target.saturating_sub(self.free_or_emptied());
            let crowded = self.eviction.catalog.index_is_crowded();
            self.note_crowded(crowded);
            if missing == 0 && !crowded {
                return;
            }
            if !self.free_some(missing.clamp(1, MOST_AT_ONCE)) {
                return;
            }
            self.free_drained();
            if self.eviction.catalog.segments.demand.is_urgent() {
                return;
            }
        }
        // Serve waiting writers before freeing the rest.
        self.eviction.catalog.segments.demand.go_on_if(self.eviction.catalog.index_is_crowded());
    }

    fn free_or_emptied(&self) -> u32 {
        let map = &self.eviction.catalog.segments.space.lock().map;
        let emptied = self.draining.iter().filter_map(|leader| map.segment(*leader));
        map.free_regions() + emptied.map(|segment| segment.regions).sum::<u32>()
    }

    fn note_crowded(&mut self, crowded: bool) {
        if crowded && !self.crowded {
            tracing::warn!(
                entries = self.eviction.catalog.index.len(),
                "the index is full: the oldest objects are evicted although there is space; raise --index-memory, or make a new cache file if an earlier version made this one"
            );
        }
        self.crowded |= crowded;
    }

    /// Empties about `count` segments. `false`: no segment could be emptied.
    fn free_some(&mut self, count: u32) -> bool {
        self.eviction.unpin_unfinished(false);
        let (total, region) =
            (self.eviction.disk.layout.regions, self.eviction.disk.layout.region_size);
        // Copying objects frees no entry of the index.
        let crowded = self.eviction.catalog.index_is_crowded();
        let free =
            || u64::from(self.eviction.catalog.segments.space.lock().map.free_regions()) * region;
        let mut room = if crowded { 0 } else { free() };
        let mut failures = 0;
        // In each round, at least one segment stays and becomes the youngest.
        for round in 0..=total {
            let victims = self.choose(|views| policy::victims(views, total, region, count, room));
            let Some(reason) = victims.first().map(|victim| victim.reason) else { return false };
            let leaders: Vec<u32> = victims.iter().map(|victim| victim.leader).collect();
            let mut emptied = self.drain(&leaders);
            if reason == Reason::Oldest && round < total {
                emptied.retain(|one| !self.spare(one));
            }
            if emptied.is_empty() {
                continue;
            }
            if self.empty(emptied, reason == Reason::Sparse) {
                return true;
            }
            // Not all objects could be copied, so evict the oldest from now on.
            room = 0;
            failures += 1;
            if failures == MAX_FAILURES {
                return false;
            }
        }
        false
    }

    /// Empties the run of adjacent regions whose loss costs least.
    fn free_run(&mut self, regions: u32) -> bool {
        let run = self.choose(|views| {
            policy::pick_run(views, self.eviction.disk.layout.regions, regions)
                .into_iter()
                .collect()
        });
        let Some(run) = run.into_iter().next() else { return false };
        let emptied = self.drain(&self.leaders_in(run));
        self.empty(emptied, false)
    }

    fn leaders_in(&self, run: Range<u32>) -> Vec<u32> {
        self.eviction.catalog.segments.space.lock().map.leaders_in(run)
    }

    /// Lets the policy choose segments. If it finds none, open segments without a writer are closed and it chooses
    /// again.
    fn choose<T>(&self, policy: impl Fn(&[SegmentView]) -> Vec<T>) -> Vec<T> {
        let mut space = self.eviction.catalog.segments.space.lock();
        let views = self.views(&space.map);
        let chosen = policy(&views);
        if !chosen.is_empty() {
            return chosen;
        }
        let idle = views.iter().filter(|view| view.open && !view.pinned);
        for leader in idle.map(|view| view.first_region) {
            space.map.close(leader);
            self.eviction.catalog.segments.pins.seal(leader);
        }
        policy(&self.views(&space.map))
    }

    fn views(&self, map: &SpaceMap) -> Vec<SegmentView> {
        map.segments()
            .map(|segment| SegmentView {
                first_region: segment.first,
                regions: segment.regions,
                age: segment.age,
                main: segment.kind.is_main(),
                live_bytes: self.live_bytes(map, segment),
                pinned: self.eviction.catalog.segments.pins.is_pinned(segment.first),
                open: segment.open,
                draining: segment.draining,
            })
            .collect()
    }

    /// Bytes of a segment that copying its live objects does not gain. A segment that could not be emptied counts as
    /// full until it has fewer live bytes. Otherwise it would be chosen again and again, and the oldest objects evicted
    /// each time.
    fn live_bytes(&self, map: &SpaceMap, segment: &Segment) -> u64 {
        if segment.live_bytes == 0 {
            return 0;
        }
        let all = u64::from(segment.regions) * self.eviction.disk.layout.region_size;
        match self.stuck.get(&segment.first) {
            Some((seq, bytes)) if *seq == segment.seq && *bytes <= segment.live_bytes => all,
            // The copies leave the end of their segment unused too, unless this one was closed early.
            _ => {
                let end = map.region_offset(segment.first) + all;
                let unused = end.saturating_sub(segment.cursor);
                segment.live_bytes + unused.min(self.eviction.disk.layout.region_size / 2)
            }
        }
    }

    /// Marks segments as draining, and finds their live extents by one walk over the index.
    fn drain(&self, leaders: &[u32]) -> Vec<Emptied> {
        let mut emptied = Vec::with_capacity(leaders.len());
        let mut of_region = vec![None; self.eviction.disk.layout.regions as usize];
        for leader in leaders {
            let mut space = self.eviction.catalog.segments.space.lock();
            match space.map.segment_mut(*leader) {
                // A segment that was opened since it was chosen is in use, and the next choice will skip it.
                Some(segment) if !segment.draining && !segment.open => {
                    segment.draining = true;
                    let run = segment.first as usize..(segment.first + segment.regions) as usize;
                    of_region[run].fill(Some(emptied.len()));
                    emptied.push(Emptied { segment: segment.clone(), extents: Vec::new() });
                }
                _ => {}
            }
        }
        let live = emptied.iter().any(|one| one.segment.live_bytes > 0);
        let mut entries = Vec::new();
        for shard in (0..self.eviction.catalog.index.shards()).take_while(|_| live) {
            self.eviction.catalog.index.copy_shard(shard, &mut entries);
            for (hash, location) in entries.drain(..) {
                let region = self.eviction.catalog.region_of(location);
                let Some(at) = region.and_then(|region| of_region[region as usize]) else {
                    continue;
                };
                let one: &mut Emptied = &mut emptied[at];
                if location.seq_bits() == Location::seq_low(one.segment.seq) {
                    one.extents.push((hash, location));
                }
            }
        }
        for one in &mut emptied {
            one.extents.sort_unstable_by_key(|(_, location)| location.unit());
        }
        emptied
    }

    /// Copies the objects worth keeping out of draining segments, and frees the segments with one flush. `all`: all
    /// live objects are worth keeping, and a segment of which one is left stays. Returns `false` if all segments stay.
    fn empty(&mut self, emptied: Vec<Emptied>, all: bool) -> bool {
        let mut freed = Vec::with_capacity(emptied.len());
        for one in emptied {
            self.eviction.catalog.segments.pins.drain(one.segment.first);
            self.eviction.catalog.segments.space.lock().map.copy_live(all);
            self.evacuation.run(&one.segment, &one.extents, all);
            self.eviction.catalog.segments.space.lock().map.copy_live(false);
            let stays = |hash, at| all || self.eviction.catalog.must_stay(hash, at);
            if one.extents.iter().any(|(hash, at)| stays(*hash, *at) && self.is_left(*hash, *at)) {
                self.keep(&one.segment);
                let mut space = self.eviction.catalog.segments.space.lock();
                space.map.renew(one.segment.first);
                if let Some(Segment { first, seq, live_bytes, .. }) =
                    space.map.segment(one.segment.first)
                {
                    self.stuck.insert(*first, (*seq, *live_bytes));
                }
                continue;
            }
            self.evict_owners(&one);
            if let Some(segment) =
                self.eviction.catalog.segments.space.lock().map.segment_mut(one.segment.first)
            {
                segment.freeing = true;
            }
            let free = Change::Free { seq: one.segment.seq, first: one.segment.first };
            let (reply, answer) = oneshot::channel();
            match self.eviction.committer.hand_in(free, None, reply) {
                Ok(()) => freed.push((one, answer)),
                Err(_) => self.keep(&one.segment),
            }
        }
        let mut any = false;
        for (one, answer) in freed {
            if !matches!(answer.blocking_recv(), Ok(Ok(_))) {
                tracing::error!(
                    "the freeing of a segment could not be journaled; its space is not reused yet"
                );
                self.keep(&one.segment);
                continue;
            }
            for (hash, location) in one.extents {
                if self.eviction.catalog.index.remove_if(hash, location) && !location.is_internal()
                {
                    self.evicted(location, one.segment.seq);
                    self.eviction.catalog.orphan(location);
                }
            }
            self.draining.push(one.segment.first);
            any = true;
        }
        any
    }

    /// Evicts objects as a whole if one of their parts is left behind.
    fn evict_owners(&self, one: &Emptied) {
        let mut owners = HashMap::new();
        for (hash, at) in &one.extents {
            if at.role() == Role::Part && self.is_left(*hash, *at) {
                owners.extend(self.eviction.removal_of_owner(one.segment.seq, *at));
            }
        }
        let mut removals = owners.into_values().peekable();
        while removals.peek().is_some() {
            // Queued together, so that they share journal blocks.
            let some = removals.by_ref().take(MAX_CHANGES).filter_map(|removal| {
                let (reply, answer) = oneshot::channel();
                self.eviction.committer.hand_in(removal, None, reply).ok().map(|()| answer)
            });
            for answer in some.collect::<Vec<_>>() {
                drop(answer.blocking_recv());
            }
        }
    }

    fn is_left(&self, hash: u64, at: Location) -> bool {
        self.eviction.catalog.index.find(hash).is_some_and(|now| now.same_place(at))
    }

    fn keep(&self, segment: &Segment) {
        let mut space = self.eviction.catalog.segments.space.lock();
        if let Some(segment) = space.map.segment_mut(segment.first) {
            (segment.draining, segment.freeing) = (false, false);
        }
        self.eviction.catalog.segments.pins.seal(segment.first);
    }

    fn evicted(&self, location: Location, seq: u64) {
        self.eviction.catalog.counters.evictions.add(1);
        if self.crowded {
            self.eviction
                .catalog
                .counters
                .index_evictions
                .add(u64::from(self.eviction.catalog.index_is_crowded()));
        }
        let version = Version { unit: location.unit(), seq };
        if let Some(description) = self.eviction.catalog.descriptions.find(version) {
            self.eviction.catalog.descriptions.remove(version);
            self.eviction.catalog.observer.removed(&description.meta.key, Removal::Evicted);
        }
    }

    /// Frees the emptied segments that have no readers any more.
    fn free_drained(&mut self) {
        let eviction = self.eviction;
        self.draining.retain(|leader| {
            // The pin word first. Once it is free, no reader can pin the segment, and no writer can use it until the
            // map says that it is free.
            let freed = eviction.catalog.segments.pins.try_free(*leader);
            if freed {
                eviction.catalog.segments.space.lock().map.free(*leader);
            }
            !freed
        });
    }

    /// Keeps a segment if most of its bytes were read since it was last considered. It becomes the youngest one. To
    /// stay again, its objects must be read again.
    fn spare(&self, one: &Emptied) -> bool {
        // The record of a large object counts as used as long as its body exists.
        let is_used = |at: &Location| at.freq() > 0 || at.role() == Role::Divided;
        let used = one.extents.iter().filter(|(_, location)| is_used(location));
        let used: u64 = used.map(|(_, location)| location.size_units() * UNIT_BYTES).sum();
        let capacity = u64::from(one.segment.regions) * self.eviction.disk.layout.region_size;
        if used * SPARE_SHARE.1 < capacity * SPARE_SHARE.0 {
            return false;
        }
        for (hash, location) in &one.extents {
            self.eviction.catalog.index.cool(*hash, *location);
        }
        self.eviction.catalog.segments.space.lock().map.renew(one.segment.first);
        self.keep(&one.segment);
        true
    }
}
