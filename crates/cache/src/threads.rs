//! The cache's own threads, and the order in which they stop.
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;

use crate::check::scrub::{self, ScrubControl};
use crate::durable::checkpoint;
use crate::durable::commit;
use crate::durable::queue::CommitQueue;
use crate::durable::schedule;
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
    handles: Mutex<Option<ThreadHandles>>,
    scrub: Arc<ScrubControl>,
}

/// The receiving ends of the work queues for the commit thread and the small-object writer thread.
#[derive(Debug)]
pub(crate) struct ThreadQueues {
    pub(crate) commits: CommitQueue,
    pub(crate) small_objects: Receiver<QueuedObject>,
}

#[derive(Debug)]
struct ThreadHandles {
    committer: JoinHandle<()>,
    packer: JoinHandle<()>,
    reclaimer: JoinHandle<()>,
    checkpointer: JoinHandle<()>,
    scrubber: JoinHandle<()>,
    sweeper: JoinHandle<()>,
    orphan_collector: JoinHandle<()>,
    key_index_writer: JoinHandle<()>,
    key_index_rebuilder: JoinHandle<()>,
    /// The thread that keeps the RAM cache within its memory budget. `None` if the RAM cache was never enabled.
    memory_monitor: Option<JoinHandle<()>>,
}

impl CacheThreads {
    pub(crate) fn start(
        engine: &Engine,
        queues: ThreadQueues,
        scrub_rate: u64,
    ) -> Result<Self, CacheError> {
        let ThreadQueues { commits, small_objects } = queues;
        let scrub = Arc::new(ScrubControl::default());
        let scrub_control = scrub.clone();
        let start = || -> io::Result<ThreadHandles> {
            Ok(ThreadHandles {
                committer: spawn("sw-commit", &engine.durable, move |durable| {
                    commit::run(durable, &commits);
                })?,
                packer: spawn("sw-pack", &engine.writes, move |writes| {
                    pack::run(writes, &small_objects);
                })?,
                reclaimer: spawn("sw-reclaim", &engine.eviction, reclaim::run)?,
                checkpointer: spawn("sw-checkpoint", &engine.durable, |durable| {
                    schedule::run(durable);
                })?,
                scrubber: spawn("sw-scrub", &engine.reads, move |reads| {
                    scrub::run(reads, &scrub_control, scrub_rate);
                })?,
                sweeper: spawn("sw-sweep", &engine.purging, sweep::run)?,
                key_index_writer: spawn("sw-keys", &engine.listing, names::run)?,
                key_index_rebuilder: spawn(
                    "sw-keys-missing",
                    &engine.listing,
                    names::run_rebuilder,
                )?,
                orphan_collector: spawn("sw-parts", &engine.eviction, orphans::run)?,
                memory_monitor: None,
            })
        };
        match start() {
            Ok(handles) => Ok(Self { handles: Mutex::new(Some(handles)), scrub }),
            Err(source) => {
                scrub.stop();
                signal_stop(engine);
                Err(engine.disk.io_error("starting a thread", source))
            }
        }
    }

    /// Starts the thread that keeps the RAM cache within its memory budget, unless it is already running.
    pub(crate) fn start_memory_monitor(&self, engine: &Engine) -> io::Result<()> {
        if let Some(ThreadHandles { memory_monitor: memory @ None, .. }) = &mut *self.handles.lock()
        {
            *memory = Some(spawn("sw-memory", &engine.disk, |disk| {
                while disk.frames().budget.wait(disk.frames().update_limit()) {}
            })?);
        }
        Ok(())
    }

    /// Stops all background threads, and writes a final checkpoint. The commit thread is stopped after the threads that send it changes.
    pub(crate) fn stop(&self, engine: &Engine) -> Result<(), CacheError> {
        let Some(handles) = self.handles.lock().take() else { return Ok(()) };
        engine.writes.packer.stop();
        self.scrub.stop();
        engine.catalog.rules.stop();
        engine.catalog.orphans.stop();
        // Stop the memory budget only if this disk runs its thread, because the other disks of a multi-disk cache share that budget and may
        // still be running.
        if let Some(thread) = handles.memory_monitor {
            engine.disk.frames().budget.stop();
            join(thread);
        }
        join(handles.packer);
        // Stop the key index before the eviction thread, because writing the remaining keys may need eviction to free space.
        engine.durable.keys.stop();
        join(handles.key_index_rebuilder);
        join(handles.key_index_writer);
        engine.segments.demand.stop();
        join(handles.reclaimer);
        join(handles.scrubber);
        join(handles.sweeper);
        join(handles.orphan_collector);
        engine.committer.stop();
        join(handles.committer);
        orphans::drain_at_shutdown(&engine.eviction);
        engine.committer.journal.stop();
        join(handles.checkpointer);
        checkpoint::write_final(&engine.durable)
            .map_err(|source| engine.disk.io_error("writing the last checkpoint", source))
    }
}

fn signal_stop(engine: &Engine) {
    engine.writes.packer.stop();
    engine.segments.demand.stop();
    engine.catalog.rules.stop();
    engine.catalog.orphans.stop();
    engine.durable.keys.stop();
    engine.committer.stop();
    engine.committer.journal.stop();
}

/// Spawns a named thread that runs `body` on the given `component` of the cache.
fn spawn<Part: Send + Sync + 'static>(
    name: &str,
    component: &Arc<Part>,
    body: impl FnOnce(&Arc<Part>) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let component = component.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || body(&component))
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the cache panicked");
    }
}
