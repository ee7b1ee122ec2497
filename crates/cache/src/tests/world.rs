//! [`World`], a cache on a simulated disk with its model, and the way from one start of the cache to the next.
use std::cell::Cell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake};
use std::time::Duration;

use bytes::Bytes;
use straightway_testing::{PATIENCE, Random, wait_until};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use super::crash;
use super::disk::{Fault, SimulatedDisk};
use super::idle::WatchedThreads;
use super::medium::{Crash, Medium, MediumEvent, below, block_at};
use super::model::{CacheModel, ModelVersion};
use crate::format::layout::FileLayout;
use crate::format::superblock::{Superblock, VERSION};
use crate::format::units::BLOCK_BYTES;
use crate::open::{open_on, plan_layout};
use crate::{
    CacheBuilder, CacheError, Clock, Following, ManualClock, Object, ObjectWriter, RawDiskCache,
};

/// An upload that goes on over several steps.
pub(super) struct SlowUpload {
    pub(super) version: ModelVersion,
    pub(super) writer: ObjectWriter,
}

/// A call of `get_or_fetch` whose fetch waits for the driver.
pub(super) struct FetchCall {
    /// The version that its fetch gives.
    pub(super) version: ModelVersion,
    pub(super) future: Pin<Box<dyn Future<Output = Result<Bytes, CacheError>>>>,
    /// Ends the fetch, with success or without.
    pub(super) gate: oneshot::Sender<bool>,
    pub(super) has_fetched: Rc<Cell<bool>>,
}

/// Everything that a run works on.
pub(super) struct World {
    pub(super) model: CacheModel,
    pub(super) keys: Vec<String>,
    pub(super) layout: FileLayout,
    pub(super) builder: CacheBuilder,
    /// Bytes for frames.
    pub(super) memory: u64,
    pub(super) clock: Arc<ManualClock>,
    pub(super) disk: Arc<SimulatedDisk>,
    pub(super) uploads: Vec<SlowUpload>,
    /// The call of `get_or_fetch` that is fetching.
    pub(super) fetching: Option<FetchCall>,
    pub(super) followers: Vec<(ModelVersion, Following)>,
    pub(super) readers: Vec<(ModelVersion, Object)>,
    /// The steps so far, for the report of a failure.
    pub(super) history: Vec<String>,
    /// One in this many writes and flushes is checked as a crash point.
    pub(super) stride: u64,
    pub(super) crash_points: u64,
    pub(super) restarts: u64,
    pub(super) hits: u64,
    /// Whether a bit was flipped or a call has failed, so that objects may be lost.
    pub(super) is_damaged: bool,
    cache: Option<RawDiskCache>,
    threads: WatchedThreads,
    /// The medium after the events that are checked.
    checked: Medium,
    /// The generator that decides which writes a crash loses. The number of events varies, so nothing else draws from it.
    losses: Random,
    runtime: Runtime,
}

impl World {
    /// A formatted disk of `size` bytes, whose cache is not started yet.
    pub(super) fn new(seed: u64, size: u64, keys: Vec<String>) -> Self {
        let clock = Arc::new(ManualClock::new(1_000_000));
        let builder = RawDiskCache::builder("simulated").size(size).clock(clock.clone());
        let builder = builder.pin_wait(Duration::from_millis(100));
        let (_, layout) = plan_layout(&builder).expect("a layout");
        let secret = u128::from(seed).to_le_bytes();
        let superblock = Superblock {
            epoch: 1,
            secret,
            created_ms: 1,
            average_object: 0,
            layout,
            version: VERSION,
            roster: Vec::new(),
        };
        let mut medium = Medium::zeroed(size);
        let block = Arc::new(superblock.encode());
        medium.apply(&MediumEvent::Write(0, vec![block; 2]));
        medium.apply(&MediumEvent::Flush);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        Self {
            model: CacheModel::default(),
            keys,
            layout,
            builder,
            memory: 0,
            clock,
            disk: SimulatedDisk::new(medium.clone(), seed),
            uploads: Vec::new(),
            fetching: None,
            followers: Vec::new(),
            readers: Vec::new(),
            history: Vec::new(),
            stride: 1,
            crash_points: 0,
            restarts: 0,
            hits: 0,
            is_damaged: false,
            cache: None,
            threads: WatchedThreads::default(),
            checked: medium,
            losses: Random::new(!seed),
            runtime: runtime.expect("a runtime"),
        }
    }

    pub(super) fn cache(&self) -> &RawDiskCache {
        self.cache.as_ref().expect("a running cache")
    }

    /// Whether nothing has happened that may lose a keep or a kept object.
    pub(super) fn is_sound(&self) -> bool {
        !self.is_damaged && self.disk.errors() == 0
    }

    pub(super) fn note(&mut self, what: String) {
        self.history.push(what);
    }

    pub(super) fn any_key(&self, random: &mut Random) -> String {
        // The first keys come more often, so that some objects are hot.
        let among = 1 + below(random, self.keys.len());
        self.keys[below(random, among)].clone()
    }

    /// Runs an operation to its end. A stall ends if the operation waits for it.
    pub(super) fn drive<T>(&self, operation: impl Future<Output = T>) -> T {
        let mut operation = pin!(operation);
        self.attempt(operation.as_mut()).unwrap_or_else(|| {
            self.disk.release();
            let limited = async { tokio::time::timeout(PATIENCE, operation).await };
            self.runtime.block_on(limited).expect("the operation ends")
        })
    }

    /// Runs an operation as long as it makes progress. `None`: it waits for something, and is dropped.
    pub(super) fn attempt<T>(&self, operation: impl Future<Output = T>) -> Option<T> {
        let mut operation = pin!(operation);
        let mut is_first = true;
        let woken = Arc::new(Woken::default());
        let waker = woken.clone().into();
        let _timers = self.runtime.enter();
        while std::mem::take(&mut is_first) || woken.take() {
            match operation.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(outcome) => return Some(outcome),
                Poll::Pending => self.threads.wait_until_idle(),
            }
        }
        None
    }

    /// Waits for the cache's threads, and checks the crash points since the last call.
    pub(super) fn settle(&mut self) {
        self.threads.wait_until_idle();
        self.catch_up();
    }

    /// Checks a crash right now, after an answer has taken versions out of the model.
    pub(super) fn check_now(&mut self) {
        if !self.losses.one_in(self.stride) {
            return;
        }
        for crash in [Crash::Kill, Crash::Power] {
            let image = self.checked.image(crash, &mut self.losses);
            self.note(format!("    checking the disk as {crash:?} would leave it"));
            crash::check(&image, &self.keys, &self.model, self.clock.now_ms(), self.is_sound());
            self.history.pop();
            self.crash_points += 1;
        }
    }

    /// Checks the crash points up to the answer that has just come.
    pub(super) fn catch_up(&mut self) {
        let events = self.disk.take_events();
        self.pass(&events);
    }

    fn pass(&mut self, events: &[MediumEvent]) {
        for event in events {
            self.checked.apply(event);
            self.note(format!("    {}", describe(event, &self.layout)));
            self.check_now();
        }
    }

    /// Ends the cache by a crash after `share` of 8 of the events that are not checked yet.
    pub(super) fn crash(&mut self, crash: Crash, share: usize) {
        let events = self.disk.take_events();
        self.pass(&events[..events.len() * share / 8]);
        self.note(format!("crash: {crash:?}"));
        let medium = self.checked.after(crash, &mut self.losses);
        self.go_on_with(medium);
    }

    /// Ends the cache by a power failure that loses exactly the unflushed writes of these blocks.
    pub(super) fn lose_power(&mut self, is_lost: impl Fn(usize) -> bool) {
        self.catch_up();
        self.go_on_with(self.checked.losing(is_lost));
    }

    /// The offset of a block that begins with these bytes.
    pub(super) fn find_block(&self, start: &[u8]) -> Option<u64> {
        let block = self.checked.blocks().iter().position(|block| block.starts_with(start))?;
        Some(block as u64 * BLOCK_BYTES)
    }

    fn go_on_with(&mut self, medium: Medium) {
        self.checked = medium;
        // The former cache ends on the former disk, where its writes have no effect.
        self.stop();
        self.disk = SimulatedDisk::new(self.checked.clone(), self.losses.next_u64());
    }

    /// Closes the cache, with the faults that are armed.
    pub(super) fn close(&mut self) {
        self.note("close".to_owned());
        self.disk.release();
        self.drop_cache();
        self.catch_up();
    }

    fn stop(&mut self) {
        self.disk.heal();
        self.drop_cache();
    }

    fn drop_cache(&mut self) {
        self.uploads.clear();
        self.fetching = None;
        self.followers.clear();
        self.readers.clear();
        self.cache = None;
        self.is_damaged |= self.disk.errors() > 0;
    }

    /// Starts the cache. It may refuse to start only while calls fail.
    pub(super) fn start(&mut self, fault: Option<Fault>) {
        self.note(format!("start with index memory {:?}, {fault:?}", self.builder.index_memory));
        self.restarts += 1;
        if let Some(fault) = fault {
            self.disk.arm(fault);
        }
        self.disk.release();
        while self.cache.is_none() {
            let errors = self.disk.errors();
            let open = || open_on(self.builder.clone(), self.disk.clone());
            let (cache, threads) =
                WatchedThreads::started_by(|| open().and_then(RawDiskCache::start));
            match cache {
                Ok(cache) => {
                    self.cache = Some(cache);
                    self.threads = threads;
                }
                Err(error) => assert!(self.disk.errors() > errors, "no start: {error:?}"),
            }
        }
        self.cache().set_memory(self.memory);
        self.threads.wait_until_idle();
    }

    /// Starts the cache without the threads of the sorted keys, which take space at any time after a checkpoint.
    pub(super) fn start_without_sorted_keys(&mut self) {
        let opened = open_on(self.builder.clone(), self.disk.clone()).expect("opens");
        let listing = opened.engine.listing.clone();
        listing.key_index.stop();
        // Each of the threads holds the listing until it ends.
        let holders = Arc::strong_count(&listing);
        self.cache = Some(RawDiskCache::start(opened).expect("starts"));
        wait_until("the threads of the keys end", || Arc::strong_count(&listing) == holders);
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // A thread of the cache may hang, and the report must not wait for it.
            std::mem::forget(self.cache.take());
        }
        self.stop();
    }
}

/// Notes that a future can make progress.
#[derive(Default)]
struct Woken(AtomicBool);

impl Woken {
    fn take(&self) -> bool {
        self.0.swap(false, Ordering::AcqRel)
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

fn describe(event: &MediumEvent, layout: &FileLayout) -> String {
    let area = |block: usize| {
        let starts = [
            (layout.data_offset, "data"),
            (layout.checkpoint_offsets[1], "checkpoint B"),
            (layout.checkpoint_offsets[0], "checkpoint A"),
            (layout.journal_offsets[1], "journal 2"),
            (layout.journal_offsets[0], "journal 1"),
            (0, "superblock"),
        ];
        let starts = starts.map(|(start, name)| (block_at(start), name));
        let (start, name) = starts.iter().find(|(start, _)| *start <= block).expect("an area");
        format!("{name} block {}", block - start)
    };
    match event {
        MediumEvent::Write(first, blocks) => format!("write {} at {}", blocks.len(), area(*first)),
        MediumEvent::Flush => "flush".to_owned(),
        MediumEvent::FailedFlush => "failed flush".to_owned(),
        MediumEvent::Flip(block, bit) => format!("flip bit {bit} of {}", area(*block)),
    }
}
