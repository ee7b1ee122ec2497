//! The state that the committer, the scans and the thread of the keys share: the sets in memory, the runs, and the
//! missing names.
use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::{Arc, Weak};

use super::blobs::Blobs;
use super::fresh::{Fresh, Since};
use super::list::{List, Listed, MAX_RETIRED};
use super::run::{Run, blob_of};

/// Full sets that may wait to be written. If more are filled meanwhile, their names are dropped and collected again.
const MAX_FULL: usize = 2;
/// Limit on the runs that were begun after the last list was written: one by a merge, and one from each full set when
/// the cache is closed.
const UNLISTED_RUNS: u32 = 8;

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "four independent facts")]
pub(super) struct State {
    /// Objects stored so far.
    pub(super) stored: u64,
    pub(super) newest: Arc<Fresh>,
    /// The oldest first.
    pub(super) full: VecDeque<Arc<Fresh>>,
    pub(super) runs: Vec<Arc<Run>>,
    pub(super) retired: Vec<Retired>,
    /// The run that a merge is writing. It is listed as retired, because after a crash it is of no use.
    pub(super) merging: Option<Retired>,
    next_run: u32,
    /// The first object whose names are neither in the runs nor in the sets.
    pub(super) missing: Option<Since>,
    /// Counts events that caused names to be missing: a collection that began before one is incomplete.
    pub(super) losses: u64,
    /// Whether the stored list differs from the runs.
    pub(super) is_unlisted: bool,
    /// Whether the list of the last start has been read.
    pub(super) is_loaded: bool,
    /// Whether there is work for the thread.
    pub(super) is_pending: bool,
    pub(super) is_stopped: bool,
}

/// A run that is no longer used; its blobs are removed after its last reader.
#[derive(Debug)]
pub(super) struct Retired {
    pub(super) number: u32,
    pub(super) parts: u32,
    pub(super) readers: Weak<Run>,
}

impl State {
    pub(super) fn new(stored: u64) -> Self {
        Self {
            stored,
            newest: Fresh::new(Since::Stored(stored)),
            full: VecDeque::new(),
            runs: Vec::new(),
            retired: Vec::new(),
            merging: None,
            next_run: 1,
            missing: None,
            losses: 0,
            is_unlisted: false,
            is_loaded: false,
            is_pending: false,
            is_stopped: false,
        }
    }

    /// Takes over the runs of the last start. They are complete if they end with the count that the cache was opened with.
    pub(super) fn load(&mut self, loaded: Loaded, stored: u64) {
        if loaded.since != Since::Stored(stored) {
            // Counts from before a crash cannot be compared with those after it.
            self.lose(Since::Ever);
        }
        self.runs = loaded.runs;
        self.retired = loaded.retired;
        self.next_run = loaded.next_run;
        self.is_loaded = true;
        self.is_unlisted = true;
    }

    pub(super) fn take_run_number(&mut self) -> u32 {
        let number = self.next_run;
        self.next_run += 1;
        number
    }

    /// Queues the newest set to be written, and begins another one.
    pub(super) fn set_newest_aside(&mut self) {
        let next = Fresh::new(Since::Stored(self.stored));
        let full = mem::replace(&mut self.newest, next);
        if self.full.len() < MAX_FULL || self.is_stopped {
            self.full.push_back(full);
        } else {
            self.lose(full.since());
        }
        self.is_pending = true;
    }

    /// Records that names are missing.
    pub(super) fn lose(&mut self, since: Since) {
        self.missing = Some(self.missing.map_or(since, |missing| missing.min(since)));
        self.losses += 1;
        self.is_unlisted = true;
        self.is_pending = true;
    }

    /// Removes a run from use. `false`: it was not in use.
    pub(super) fn retire(&mut self, number: u32) -> bool {
        let Some(at) = self.runs.iter().position(|run| run.number == number) else { return false };
        let run = self.runs.remove(at);
        self.retired.push(Retired::new(&run));
        self.is_unlisted = true;
        true
    }

    /// The list for a restart at this moment.
    pub(super) fn list(&self) -> List {
        let sets = self.full.iter().chain([&self.newest]).map(|set| set.since());
        let since = sets.chain(self.missing).min().unwrap_or(Since::Ever);
        let listed = |run: &Arc<Run>| Listed {
            number: run.number,
            parts: count(run.parts.len()),
            size: run.size,
        };
        List {
            since,
            next_run: self.next_run,
            runs: self.runs.iter().map(listed).collect(),
            retired: self
                .merging
                .iter()
                .chain(&self.retired)
                .take(MAX_RETIRED)
                .map(|run| (run.number, run.parts))
                .collect(),
        }
    }
}

impl Retired {
    pub(super) fn new(run: &Arc<Run>) -> Self {
        Self { number: run.number, parts: count(run.parts.len()), readers: Arc::downgrade(run) }
    }

    /// The run that a merge will write, with more parts than it can have.
    pub(super) fn of_merge(number: u32, inputs: &[Arc<Run>]) -> Self {
        let parts: usize = inputs.iter().map(|run| run.parts.len()).sum();
        // Its blocks may be only half as full as those of the inputs.
        Self::without_readers(number, count(2 * parts + 1))
    }

    fn without_readers(number: u32, parts: u32) -> Self {
        Self { number, parts, readers: Weak::new() }
    }

    /// Removes the blobs; one that does not exist was removed earlier.
    pub(super) fn remove(&self, blobs: &dyn Blobs) -> io::Result<()> {
        (0..self.parts as usize)
            .try_for_each(|part| blobs.remove(blob_of(self.number, part)).map(|_| ()))
    }
}

/// The runs that an earlier start left.
#[derive(Debug)]
pub(super) struct Loaded {
    since: Since,
    next_run: u32,
    runs: Vec<Arc<Run>>,
    retired: Vec<Retired>,
}

impl Loaded {
    /// Reads the list and the beginning of each part. Runs that are damaged there are retired, and all names missing.
    pub(super) fn read(blobs: &dyn Blobs) -> Self {
        let list = List::read(blobs).unwrap_or_else(|error| {
            tracing::warn!(%error, "the list of key runs is damaged; the keys are collected again");
            None
        });
        let list = list.unwrap_or(List {
            since: Since::Ever,
            next_run: 1,
            runs: Vec::new(),
            retired: Vec::new(),
        });
        let retired =
            list.retired.iter().map(|(run, parts)| Retired::without_readers(*run, *parts));
        let mut loaded = Self {
            since: list.since,
            next_run: list.next_run.saturating_add(UNLISTED_RUNS),
            runs: Vec::new(),
            retired: retired.collect(),
        };
        for run in list.runs {
            match Run::find(blobs, run.number, run.parts, run.size) {
                Ok(found) => loaded.runs.push(Arc::new(found)),
                Err(error) => {
                    tracing::warn!(%error, run = run.number, "a run of keys is damaged; the keys are collected again");
                    loaded.since = Since::Ever;
                    loaded.retired.push(Retired::without_readers(run.number, run.parts));
                }
            }
        }
        // A crash may have left parts of runs that were never listed.
        for number in list.next_run..loaded.next_run {
            let exists =
                |part: &u32| blobs.read(blob_of(number, *part as usize), 0, &mut [0]).is_ok();
            let parts = count((0..u32::MAX).take_while(exists).count());
            if parts > 0 {
                loaded.retired.push(Retired::without_readers(number, parts));
            }
        }
        loaded
    }
}

fn count(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
