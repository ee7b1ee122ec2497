//! The cache's own threads, and the order in which they stop.
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;

use crate::check::scrub::{self, ScrubControl};
use crate::durable::checkpoint;
use crate::durable::commit;
use crate::durable::queue::CommitQueue;
use crate::engine::Engine;
use crate::error::CacheError;
use crate::evict::orphans;
use crate::evict::reclaim;
use crate::list::names;
use crate::purge::sweep;
use crate::queue::Receiver;
use crate::write::pack;
use crate::write::queue::QueuedObject;

/// The running threads.
#[derive(Debug)]
pub(crate) struct CacheThreads {
    running: Mutex<Option<Running>>,
    scrub: Arc<ScrubControl>,
}

/// The receiving ends of the work queues for the commit thread and the small-object writer thread.
#[derive(Debug)]
pub(crate) struct ThreadQueues {
    pub(crate) commits: CommitQueue,
    pub(crate) needles: Receiver<QueuedObject>,
}

#[derive(Debug)]
struct Running {
    committer: JoinHandle<()>,
    packer: JoinHandle<()>,
    reclaimer: JoinHandle<()>,
    checkpointer: JoinHandle<()>,
    scrubber: JoinHandle<()>,
    sweeper: JoinHandle<()>,
    collector: JoinHandle<()>,
    keys: JoinHandle<()>,
    missing_keys: JoinHandle<()>,
    /// The thread that keeps the RAM cache within its memory budget. `None` if the RAM cache was never enabled.
    memory: Option<JoinHandle<()>>,
}

impl CacheThreads {
    pub(crate) fn start(
        engine: &Engine,
        queues: ThreadQueues,
        scrub_rate: u64,
    ) -> Result<Self, CacheError> {
        let ThreadQueues { commits, needles } = queues;
        let scrub = Arc::new(ScrubControl::default());
        let scrubbing = scrub.clone();
        let start = || -> io::Result<Running> {
            Ok(Running {
                committer: spawn("sw-commit", &engine.durable, move |durable| {
                    commit::run(durable, &commits);
                })?,
                packer: spawn("sw-pack", &engine.writes, move |writes| {
                    pack::run(writes, &needles);
                })?,
                reclaimer: spawn("sw-reclaim", &engine.eviction, reclaim::run)?,
                checkpointer: spawn("sw-checkpoint", &engine.durable, |durable| {
                    checkpoint::run(durable);
                })?,
                scrubber: spawn("sw-scrub", &engine.reads, move |reads| {
                    scrub::run(reads, &scrubbing, scrub_rate);
                })?,
                sweeper: spawn("sw-sweep", &engine.purging, sweep::run)?,
                keys: spawn("sw-keys", &engine.listing, names::run)?,
                missing_keys: spawn("sw-keys-missing", &engine.listing, names::run_rebuilder)?,
                collector: spawn("sw-parts", &engine.eviction, orphans::run)?,
                memory: None,
            })
        };
        match start() {
            Ok(running) => Ok(Self { running: Mutex::new(Some(running)), scrub }),
            Err(source) => {
                scrub.stop();
                signal_stop(engine);
                Err(engine.disk.io_error("starting a thread", source))
            }
        }
    }

    /// Starts the thread that keeps the RAM cache within its memory budget, unless it is already running.
    pub(crate) fn watch_memory(&self, engine: &Engine) -> io::Result<()> {
        if let Some(Running { memory: memory @ None, .. }) = &mut *self.running.lock() {
            *memory = Some(spawn("sw-memory", &engine.disk, |disk| {
                while disk.frames().budget.wait(disk.frames().update_limit()) {}
            })?);
        }
        Ok(())
    }

    /// Stops all background threads, and writes a final checkpoint. The commit thread is stopped after the threads that send it changes.
    pub(crate) fn stop(&self, engine: &Engine) -> Result<(), CacheError> {
        let Some(running) = self.running.lock().take() else { return Ok(()) };
        engine.writes.packer.stop();
        self.scrub.stop();
        engine.catalog.rules.stop();
        engine.catalog.orphans.stop();
        // Stop the memory budget only if this disk runs its thread, because the other disks of a multi-disk cache share that budget and may
        // still be running.
        if let Some(thread) = running.memory {
            engine.disk.frames().budget.stop();
            join(thread);
        }
        join(running.packer);
        // Stop the key index before the eviction thread, because writing the remaining keys may need eviction to free space.
        engine.durable.keys.stop();
        join(running.missing_keys);
        join(running.keys);
        engine.catalog.segments.demand.stop();
        join(running.reclaimer);
        join(running.scrubber);
        join(running.sweeper);
        join(running.collector);
        engine.committer.stop();
        join(running.committer);
        orphans::drain_at_shutdown(&engine.eviction);
        engine.committer.journal.stop();
        join(running.checkpointer);
        checkpoint::write_final(&engine.durable)
            .map_err(|source| engine.disk.io_error("writing the last checkpoint", source))
    }
}

fn signal_stop(engine: &Engine) {
    engine.writes.packer.stop();
    engine.catalog.segments.demand.stop();
    engine.catalog.rules.stop();
    engine.catalog.orphans.stop();
    engine.durable.keys.stop();
    engine.committer.stop();
    engine.committer.journal.stop();
}

/// Spawns a named thread that runs `body` on `part`, the cache component that the thread works with.
fn spawn<Part: Send + Sync + 'static>(
    name: &str,
    part: &Arc<Part>,
    body: impl FnOnce(&Arc<Part>) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let part = part.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || body(&part))
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the cache panicked");
    }
}
