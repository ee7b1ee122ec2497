//! The cache's own threads, and the order in which they stop.
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;

use crate::check::scrub::{self, Scrub};
use crate::durable::checkpoint;
use crate::durable::commit;
use crate::durable::commit::queue::CommitQueue;
use crate::engine::Engine;
use crate::error::CacheError;
use crate::evict::orphans;
use crate::evict::reclaim;
use crate::list::names;
use crate::purge::sweep;
use crate::queue::Receiver;
use crate::write::pack;
use crate::write::pack::queue::Needle;

/// The running threads.
#[derive(Debug)]
pub(crate) struct Threads {
    running: Mutex<Option<Running>>,
    scrub: Arc<Scrub>,
}

/// The ends of the queues that the threads drain.
#[derive(Debug)]
pub(crate) struct Queues {
    pub(crate) commits: CommitQueue,
    pub(crate) needles: Receiver<Needle>,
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
}

impl Threads {
    pub(crate) fn start(engine: &Arc<Engine>, queues: Queues) -> Result<Self, CacheError> {
        let Queues { commits, needles } = queues;
        let scrub = Arc::new(Scrub::default());
        let scrubbing = scrub.clone();
        let start = || -> io::Result<Running> {
            Ok(Running {
                committer: spawn("sw-commit", engine, move |engine| {
                    commit::run(&engine, &commits);
                })?,
                packer: spawn("sw-pack", engine, move |engine| pack::run(&engine, &needles))?,
                reclaimer: spawn("sw-reclaim", engine, |engine| reclaim::run(&engine))?,
                checkpointer: spawn("sw-checkpoint", engine, |engine| checkpoint::run(&engine))?,
                scrubber: spawn("sw-scrub", engine, move |engine| scrub::run(&engine, &scrubbing))?,
                sweeper: spawn("sw-sweep", engine, |engine| sweep::run(&engine))?,
                keys: spawn("sw-keys", engine, |engine| names::run(&engine))?,
                missing_keys: spawn("sw-keys-missing", engine, |engine| names::collect(&engine))?,
                collector: spawn("sw-parts", engine, |engine| orphans::run(&engine))?,
            })
        };
        match start() {
            Ok(running) => Ok(Self { running: Mutex::new(Some(running)), scrub }),
            Err(source) => {
                scrub.stop();
                signal(engine);
                Err(engine.io_error("starting a thread", source))
            }
        }
    }

    /// Stops the threads that produce changes first, then the committer, and writes a last checkpoint.
    pub(crate) fn stop(&self, engine: &Engine) -> Result<(), CacheError> {
        let Some(running) = self.running.lock().take() else { return Ok(()) };
        engine.packer.stop();
        self.scrub.stop();
        engine.rules.stop();
        engine.orphans.stop();
        join(running.packer);
        // Stopped before the reclaimer, because writing the remaining keys needs space.
        engine.keys.stop();
        join(running.missing_keys);
        join(running.keys);
        engine.segments.demand.stop();
        join(running.reclaimer);
        join(running.scrubber);
        join(running.sweeper);
        join(running.collector);
        engine.committer.stop();
        join(running.committer);
        orphans::settle(engine);
        engine.committer.journal.stop();
        join(running.checkpointer);
        checkpoint::write_last(engine)
            .map_err(|source| engine.io_error("writing the last checkpoint", source))
    }
}

fn signal(engine: &Engine) {
    engine.packer.stop();
    engine.segments.demand.stop();
    engine.rules.stop();
    engine.orphans.stop();
    engine.keys.stop();
    engine.committer.stop();
    engine.committer.journal.stop();
}

fn spawn(
    name: &str,
    engine: &Arc<Engine>,
    body: impl FnOnce(Arc<Engine>) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let engine = engine.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || body(engine))
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the cache panicked");
    }
}
