//! Simulated time. Each member runs on a runtime of its own, whose timers move only while no thread of the process has work. So a busy
//! machine lets no timeout expire, and an idle minute costs almost nothing.
use std::cell::Cell;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use straightway_cache::{Disks, RawDiskCache};
use straightway_testing::PATIENCE;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::wall_clock::{self, WallClock};

/// Real time between two looks at the other threads. It grows while they have work, because a look takes a system call for each.
const FIRST_LOOK: Duration = Duration::from_micros(200);
const LONGEST_LOOK: Duration = Duration::from_millis(4);
/// The first step of a wait. Later ones are a share of the time that it has taken, because timers may fire late.
const FIRST_TICK: Duration = Duration::from_millis(50);
const TICK_SHARE: u32 = 4;
const LONGEST_TICK: Duration = Duration::from_secs(20);
/// Real time for which a cache's eviction may sleep while a writer waits for it.
const LONGEST_CACHE_PAUSE: Duration = Duration::from_millis(25);
/// Real time for which a full cache may have the ledger wait for space far from a record's twin, with a margin.
const LONGEST_CACHE_WAIT: Duration = Duration::from_secs(3);

/// When each [`expect_cache_work`] began, in real time.
static CACHE_WORK: Mutex<Vec<Weak<Instant>>> = Mutex::new(Vec::new());
/// The simulated time at which the last [`delay`] ends.
static DELAYED_UNTIL: Mutex<Duration> = Mutex::new(Duration::ZERO);

thread_local! {
    static HAS_SIMULATED_TIMERS: Cell<bool> = const { Cell::new(false) };
}

/// Moves the timers of all processes of a site.
#[derive(Default)]
pub(crate) struct Timeline {
    runtimes: Mutex<Vec<Weak<Runtime>>>,
    /// The runtimes that are not parked.
    running: Arc<AtomicUsize>,
}

struct Runtime {
    handle: Handle,
    /// Their writers wait in real time for further small objects, which would pass for rest.
    caches: OnceLock<Vec<RawDiskCache>>,
}

/// The tasks of one member. Dropping it ends them all at their next `await`, as a signal would.
pub(crate) struct Process {
    runtime: Arc<Runtime>,
    /// Dropping the sender ends the thread.
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

/// A task of a [`Process`].
pub(crate) struct Task<T> {
    abort: tokio::task::AbortHandle,
    result: mpsc::Receiver<T>,
    output: Option<T>,
    has_ended: bool,
}

impl Timeline {
    /// Starts a process that reads the time of day from `clock`.
    pub(crate) fn start_process(&self, clock: WallClock) -> Process {
        let parked = self.running.clone();
        let unparked = self.running.clone();
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .on_thread_start(move || clock.use_on_this_thread())
            .on_thread_park(move || _ = parked.fetch_sub(1, Ordering::SeqCst))
            .on_thread_unpark(move || _ = unparked.fetch_add(1, Ordering::SeqCst))
            .build()
            .expect("a runtime");
        let shared =
            Arc::new(Runtime { handle: runtime.handle().clone(), caches: OnceLock::new() });
        self.runtimes.lock().push(Arc::downgrade(&shared));
        let (stop, stopped) = oneshot::channel();
        let running = self.running.clone();
        running.fetch_add(1, Ordering::SeqCst);
        let thread = thread::spawn(move || {
            clock.use_on_this_thread();
            HAS_SIMULATED_TIMERS.set(true);
            // Tokio moves a paused clock whenever it is idle, unless a blocking task runs.
            let (_blocking, unblocked) = mpsc::channel::<()>();
            runtime.spawn_blocking(move || unblocked.recv());
            drop(runtime.block_on(stopped));
            runtime.shutdown_background();
            running.fetch_sub(1, Ordering::SeqCst);
        });
        Process { runtime: shared, thread: Some((stop, thread)) }
    }

    /// Lets time pass until `is_done` holds. `false`: the limit has passed first.
    pub(crate) fn run_until(&self, limit: Duration, mut is_done: impl FnMut() -> bool) -> bool {
        let mut passed = Duration::ZERO;
        while !self.work_until(&mut is_done) {
            let Some(left) = limit.checked_sub(passed).filter(|left| !left.is_zero()) else {
                return false;
            };
            let delay_left = DELAYED_UNTIL.lock().checked_sub(wall_clock::simulated());
            let tick = (passed / TICK_SHARE).min(delay_left.unwrap_or(LONGEST_TICK));
            let tick = tick.max(FIRST_TICK).min(left);
            self.advance(tick);
            passed += tick;
        }
        true
    }

    /// Lets time pass in a few equal steps, and returns when all work for it is done.
    pub(crate) fn pass(&self, time: Duration) {
        const STEPS: u32 = 4;
        for _ in 0..STEPS {
            self.rest();
            self.advance(time / STEPS);
        }
        self.rest();
    }

    /// Returns once no thread has work.
    pub(crate) fn rest(&self) {
        self.work_until(&mut || false);
    }

    /// Returns whether `is_done` has come true before all threads came to rest.
    fn work_until(&self, is_done: &mut impl FnMut() -> bool) -> bool {
        let began = Instant::now();
        let mut last_work = began;
        loop {
            let is_at_rest = self.is_at_rest();
            if is_done() {
                return true;
            }
            if !is_at_rest {
                last_work = Instant::now();
            } else if !may_wait_for_cache(last_work) {
                return false;
            }
            assert!(began.elapsed() < PATIENCE, "the threads do not come to rest");
            thread::park_timeout((began.elapsed() / 2).clamp(FIRST_LOOK, LONGEST_LOOK));
        }
    }

    /// The threads of the caches and of the service do not say when they are idle, so the kernel is asked.
    fn is_at_rest(&self) -> bool {
        if self.running.load(Ordering::SeqCst) > 0 {
            return false;
        }
        // A thread may wake one that was already seen asleep, and fall asleep before it is seen itself.
        let sleeps_before = sleeps();
        for runtime in self.runtimes.lock().iter().filter_map(Weak::upgrade) {
            runtime.caches.get().into_iter().flatten().for_each(RawDiskCache::hurry);
        }
        !other_threads().any(|thread| is_busy(&thread)) && sleeps() == sleeps_before
    }

    fn advance(&self, by: Duration) {
        wall_clock::advance(by);
        self.runtimes.lock().retain(|runtime| {
            runtime
                .upgrade()
                .map(|runtime| runtime.handle.spawn(tokio::time::advance(by)))
                .is_some()
        });
        thread::park_timeout(FIRST_LOOK);
    }
}

impl Process {
    /// Lets no time pass while these disks have objects to write.
    pub(crate) fn wait_for(&self, disks: &Disks) {
        self.runtime.caches.get_or_init(|| disks.active_caches().cloned().collect());
    }

    /// Starts a task, whose end wakes the calling thread.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (sender, result) = mpsc::channel();
        let waiting = thread::current();
        let task = self.runtime.handle.spawn(async move {
            drop(sender.send(work.await));
            waiting.unpark();
        });
        Task { abort: task.abort_handle(), result, output: None, has_ended: false }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

impl<T> Task<T> {
    pub(crate) fn has_ended(&mut self) -> bool {
        match self.result.try_recv() {
            Ok(output) => {
                self.output = Some(output);
                self.has_ended = true;
            }
            Err(error) => self.has_ended |= error == mpsc::TryRecvError::Disconnected,
        }
        self.has_ended
    }

    /// Drops the task's future, as a server does when its client leaves.
    pub(crate) fn abort(&self) {
        self.abort.abort();
    }

    /// `None`: it was aborted or killed, has panicked, or has not ended.
    pub(crate) fn output(mut self) -> Option<T> {
        self.has_ended();
        self.output
    }
}

/// Sleeps, and shortens the steps of [`Timeline::run_until`] meanwhile. Late in a wait, one step would outlast the timeout of a message.
pub(crate) async fn delay(time: Duration) {
    {
        let mut until = DELAYED_UNTIL.lock();
        *until = (wall_clock::simulated() + time).max(*until);
    }
    // Pause: the delay is the fault, and the time is simulated.
    tokio::time::sleep(time).await;
}

/// Until the result is dropped, a pause of a cache's threads does not pass for rest. Its few milliseconds would be seconds of simulated
/// time. A task that waits for a timer still lets time pass in the end.
pub(crate) fn expect_cache_work() -> Arc<Instant> {
    let began = Arc::new(Instant::now());
    let mut works = CACHE_WORK.lock();
    works.retain(|work| work.strong_count() > 0);
    works.push(Arc::downgrade(&began));
    began
}

fn may_wait_for_cache(last_work: Instant) -> bool {
    let has_just_paused = last_work.elapsed() <= LONGEST_CACHE_PAUSE;
    let works = CACHE_WORK.lock();
    let mut beginnings = works.iter().filter_map(Weak::upgrade);
    beginnings.any(|began| has_just_paused || began.elapsed() <= LONGEST_CACHE_WAIT)
}

/// The folders in `/proc` of all threads but this one.
fn other_threads() -> impl Iterator<Item = PathBuf> {
    let this_thread = fs::read_link("/proc/thread-self").expect("the file system proc");
    let threads = fs::read_dir("/proc/self/task").expect("the file system proc").flatten();
    let others =
        threads.filter(move |thread| Some(&*thread.file_name()) != this_thread.file_name());
    others.map(|thread| thread.path())
}

/// How often the threads of this process have fallen asleep.
fn sleeps() -> libc::c_long {
    // SAFETY: all fields are numbers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for one write.
    unsafe { libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) };
    usage.ru_nvcsw
}

/// Whether a thread runs, or waits for a processor or a disk.
fn is_busy(thread: &Path) -> bool {
    // The state follows the number and the name, which is in parentheses and has at most 15 bytes.
    let mut line = [0; 32];
    let read = File::open(thread.join("stat")).and_then(|mut file| file.read_exact(&mut line));
    let state = line.iter().rposition(|byte| *byte == b')').and_then(|at| line.get(at + 2));
    read.is_ok() && matches!(state, Some(b'R' | b'D'))
}

/// Takes the place of the function in the C library. Tokio waits in real time for a timer of a paused clock, finds it not due, and waits
/// again, so a runtime with a timer of a millisecond would never come to rest.
///
/// # Safety
/// `events` must be valid for `capacity` writes, as epoll_wait(2) demands.
// SAFETY: it has the signature and the contract of the function that it replaces.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: libc::c_int,
    events: *mut libc::epoll_event,
    capacity: libc::c_int,
    timeout_ms: libc::c_int,
) -> libc::c_int {
    let timeout_ms = if timeout_ms > 0 && HAS_SIMULATED_TIMERS.get() { -1 } else { timeout_ms };
    // SAFETY: without a signal mask, this call has the same contract.
    unsafe { libc::epoll_pwait(epoll, events, capacity, timeout_ms, std::ptr::null()) }
}
