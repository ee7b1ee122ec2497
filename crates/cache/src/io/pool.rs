//! A fixed number of threads that may block, with a bounded queue.
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::priority::lower_thread_priority;
use crate::queue::{self, Receiver, Sender};

type Job = Box<dyn FnOnce() + Send>;

/// A thread pool for blocking jobs. Dropping the pool waits for all running and queued jobs.
#[derive(Debug)]
pub(crate) struct BlockingPool {
    sender: Option<Sender<Job>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// Maximum number of queued jobs. The queue stays far shorter in practice, because each writer and reader limits its own concurrent jobs.
const MAX_QUEUED: usize = 64 * 1024;
/// Optional jobs, such as prefetches, are dropped if this many jobs are already queued.
const MAX_QUEUED_FOR_HINTS: usize = 64;

impl BlockingPool {
    /// Creates a pool of low-priority threads.
    pub(crate) fn new(threads: usize) -> io::Result<Self> {
        Self::with_thread_init(threads, lower_thread_priority)
    }

    /// Creates a pool whose threads call `on_start` before their first job.
    pub(crate) fn with_thread_init(threads: usize, on_start: fn()) -> io::Result<Self> {
        let (sender, receiver) = queue::bounded::<Job>(MAX_QUEUED);
        let receiver = Arc::new(receiver);
        let threads: io::Result<Vec<_>> = (0..threads.max(1))
            .map(|number| {
                let receiver = receiver.clone();
                std::thread::Builder::new().name(format!("sw-io-{number}")).spawn(move || {
                    on_start();
                    run_worker(&receiver);
                })
            })
            .collect();
        Ok(Self { sender: Some(sender), threads: Mutex::new(threads?) })
    }

    /// Runs `job` on the pool. The future yields the job's result, or `None` if the queue is full, the pool has stopped or the job
    /// panicked.
    pub(crate) fn run<R, J>(&self, job: J) -> impl Future<Output = Option<R>> + Send + use<R, J>
    where
        R: Send + 'static,
        J: FnOnce() -> R + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.submit(Box::new(move || drop(sender.send(job()))));
        async move { receiver.await.ok() }
    }

    /// Queues an optional job, or drops the job if [`MAX_QUEUED_FOR_HINTS`] jobs are already waiting.
    pub(crate) fn try_run(&self, job: impl FnOnce() + Send + 'static) {
        if self.sender.as_ref().is_some_and(|sender| sender.len() < MAX_QUEUED_FOR_HINTS) {
            self.submit(Box::new(job));
        }
    }

    /// Queues a job. If the queue is full, the job is dropped, which closes its result channel.
    fn submit(&self, job: Job) {
        if let Some(sender) = &self.sender {
            drop(sender.try_send(job));
        }
    }
}

impl Drop for BlockingPool {
    fn drop(&mut self) {
        self.sender = None;
        for thread in self.threads.lock().drain(..) {
            // Do not join the current thread. A job may drop the last reference to the pool, so this can run on a worker.
            if thread.thread().id() != std::thread::current().id() {
                drop(thread.join());
            }
        }
    }
}

fn run_worker(receiver: &Receiver<Job>) {
    while let Some(job) = receiver.recv() {
        if catch_unwind(AssertUnwindSafe(job)).is_err() {
            tracing::error!("an I/O job panicked");
        }
    }
}
