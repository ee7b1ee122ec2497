//! [`MemoryBudget`] monitors the available memory, and decides how much of it the RAM cache may use for its frames (2 MiB blocks).
//!
//! A reused frame may get new pages while a socket still holds its old ones, for a time that only the kernel knows. Every frame allocation
//! therefore counts as new memory until the next measurement, which includes the pages held by sockets.
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::decide::{self, MAX_CHECK_INTERVAL};
use super::hidden::{BALLAST_CHECK_INTERVAL, HiddenLimit};
use super::system::{MemoryReading, SystemMemory};

/// The lowest RAM cache limit at which the memory monitor may sleep. While the cache is idle, the monitor normally sleeps until the next
/// allocation. If memory pressure has pushed the limit below this size, that allocation might never come. The monitor then keeps polling,
/// so that the limit can recover.
const MIN_IDLE_LIMIT_BYTES: u64 = 64 << 20;
/// Available memory is measured again each time the RAM cache has allocated this many bytes. Periodic polling is not enough, because its
/// interval is chosen to keep up with other processes, not with the cache's own growth.
const GROWTH_STEP_BYTES: u64 = 32 << 20;
/// Delay before retrying a failed measurement of the available memory.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The per-byte cost of reading a small object from disk, relative to a 2 MiB read. Used to divide memory between the OS page cache, which
/// serves small objects, and the RAM cache for large bodies.
const SMALL_READ_WEIGHT: u64 = 32;

/// Decides how much memory the RAM cache may use. The RAM cache asks before each allocation, and a monitoring thread updates the limit.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    system: OnceLock<SystemMemory>,
    state: Mutex<MemoryBudgetState>,
    wakeup: Condvar,
    /// Bytes reserved for the OS page cache, on top of the free headroom. Grows when small objects miss the page cache, and shrinks when
    /// frames (the RAM cache) are allocated.
    page_cache_reserve: AtomicU64,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct MemoryBudgetState {
    /// The configured memory limit for frames (the RAM cache), in bytes.
    configured_limit: u64,
    /// The estimate from the last measurement of available memory. `None` before the first measurement.
    estimate: Option<GrowthEstimate>,
    /// Bytes allocated for frames (the RAM cache) since available memory was last measured.
    unmeasured_bytes: u64,
    /// The detector for a cgroup memory limit that the process cannot read, or `None` if all limits are readable.
    hidden_limit: Option<HiddenLimit>,
    /// Whether a visible cgroup was at its memory limit in the last measurement.
    is_at_limit: bool,
    /// Whether the RAM cache was empty at the last memory measurement, and has not allocated since. Polling may stop in this state, so the
    /// next allocation must take a fresh measurement.
    is_idle: bool,
    is_woken: bool,
    is_stopped: bool,
}

/// How far the RAM cache may grow, according to the last measurement of the machine's memory and of the cgroup limits that the process can
/// read.
#[derive(Debug, Clone, Copy)]
struct GrowthEstimate {
    /// The largest total size of the RAM cache in bytes, including the memory that it already uses.
    ceiling: u64,
    /// Bytes that may be allocated before available memory must be measured again.
    slack: u64,
}

/// The memory limit for frames (the RAM cache), derived from one measurement of available memory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FrameAllowance {
    /// The RAM cache's memory limit, in bytes.
    pub(crate) limit: u64,
    /// Delay until the next memory measurement. `None` means to wait until the RAM cache next requests memory.
    pub(crate) next_check_delay: Option<Duration>,
}

impl MemoryBudget {
    /// Sets the configured memory limit of the RAM cache, and wakes the monitoring thread to apply it.
    pub(crate) fn set_configured_limit(&self, bytes: u64) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.configured_limit, bytes) != bytes {
            // Forget the estimate of any unreadable cgroup limit, so that an operator can force a new probe by changing the setting.
            state.hidden_limit = state.hidden_limit.take().map(|_| HiddenLimit::default());
        }
        self.wake(&mut state);
    }

    /// The configured memory limit for frames (the RAM cache), in bytes.
    pub(crate) fn configured_limit(&self) -> u64 {
        self.state.lock().configured_limit
    }

    /// Measures available memory, and returns the new limit for frames (the RAM cache). `resident_bytes` returns their current size in
    /// bytes.
    pub(crate) fn update_allowance(&self, resident_bytes: impl Fn() -> u64) -> FrameAllowance {
        let resident_before = resident_bytes();
        let reading = self.system().read();
        // Use the smaller of the sizes before and after the measurement. A frame allocated or freed in between could otherwise count as
        // both resident and available.
        let resident_after = resident_bytes();
        let mut state = self.state.lock();
        let next_check_delay =
            self.apply_reading(&mut state, reading, resident_before.min(resident_after));
        // Stop polling only after two consecutive measurements find the cache empty, because a newly approved frame may not be resident
        // yet.
        let is_still_idle =
            std::mem::replace(&mut state.is_idle, resident_after == 0) && resident_after == 0;
        match &mut state.hidden_limit {
            Some(hidden_limit) if is_still_idle => hidden_limit.free_ballast(),
            Some(_) if resident_after > 0 => self.probe_hidden_limit(&mut state, resident_after),
            _ => {}
        }
        let limit = state.ceiling().min(state.configured_limit);
        let next_check_delay = match resident_after {
            0 if is_still_idle && limit >= state.configured_limit.min(MIN_IDLE_LIMIT_BYTES) => None,
            0 => Some(MAX_CHECK_INTERVAL),
            _ => Some(next_check_delay),
        };
        FrameAllowance { limit, next_check_delay }
    }

    /// Asks whether the RAM cache may grow by `bytes` from its current size of `resident_bytes` bytes. If so, returns the maximum cache
    /// size that the available memory allows. Otherwise returns `None`. This usually needs no system call. If a cgroup limit is unreadable,
    /// it usually needs one.
    pub(crate) fn try_grow(&self, resident_bytes: u64, bytes: u64) -> Option<u64> {
        let mut state = self.state.lock();
        let is_full = |state: &MemoryBudgetState| {
            state.hidden_limit.as_ref().is_some_and(HiddenLimit::is_full)
        };
        let has_slack = |state: &MemoryBudgetState| {
            state.estimate.is_none_or(|estimate| state.unmeasured_bytes + bytes <= estimate.slack)
        };
        if is_full(&state) {
            return None;
        }
        if std::mem::take(&mut state.is_idle)
            || state.unmeasured_bytes > 0 && !has_slack(&state)
            || !state.is_at_limit
                && state
                    .hidden_limit
                    .as_mut()
                    .is_some_and(|hidden_limit| !hidden_limit.has_ballast())
        {
            self.apply_reading(&mut state, self.system().read(), resident_bytes);
            self.probe_hidden_limit(&mut state, resident_bytes);
            self.wake(&mut state);
        }
        if is_full(&state) || !has_slack(&state) {
            return None;
        }
        state.unmeasured_bytes += bytes;
        if state.unmeasured_bytes.is_multiple_of(GROWTH_STEP_BYTES) {
            self.wake(&mut state);
        }
        let shrink_reserve = |reserve: u64| reserve.saturating_sub(bytes / SMALL_READ_WEIGHT);
        self.page_cache_reserve.update(Ordering::Relaxed, Ordering::Relaxed, shrink_reserve);
        Some(state.ceiling())
    }

    /// Whether a total memory use of `bytes`, which includes the RAM cache, would leave too little memory free. If the process has ever hit
    /// a cgroup limit that it cannot read, returns `true` for any size. If the RAM cache is disabled, memory is not measured and the result
    /// is always `false`.
    pub(crate) fn exceeds_ceiling(&self, bytes: u64) -> bool {
        let state = self.state.lock();
        let hit_hidden_limit = state.hidden_limit.as_ref().is_some_and(HiddenLimit::was_reached);
        state.configured_limit > 0 && (bytes > state.ceiling() || hit_hidden_limit)
    }

    /// Records a page cache miss of `bytes` bytes for a small object. Such misses shift memory from the RAM cache to the page cache.
    pub(crate) fn record_small_miss(&self, bytes: u64) {
        self.page_cache_reserve.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Probes for a cgroup memory limit that the process cannot read. The probe refills the ballast, a block of memory that the kernel
    /// reclaims when a cgroup is full. If the ballast does not fit although the readable limits have room, a hidden limit has been reached,
    /// and the RAM cache's limit is lowered. `resident_bytes` is the RAM cache's size in bytes.
    fn probe_hidden_limit(&self, state: &mut MemoryBudgetState, resident_bytes: u64) {
        let Some(hidden_limit) = state.hidden_limit.as_mut().filter(|_| !state.is_at_limit) else {
            return;
        };
        let missing_bytes = hidden_limit.restore_ballast();
        if missing_bytes > 0 && !self.system().read().is_ok_and(|reading| reading.is_at_limit) {
            hidden_limit.reduce_limit(resident_bytes, missing_bytes);
        }
    }

    /// Recomputes the memory available to the RAM cache from the measurement `reading`. Returns the delay until the next measurement.
    fn apply_reading(
        &self,
        state: &mut MemoryBudgetState,
        reading: io::Result<MemoryReading>,
        resident_bytes: u64,
    ) -> Duration {
        state.unmeasured_bytes = 0;
        let Ok(MemoryReading { capacities, has_hidden_cgroup, is_at_limit }) = reading else {
            // The measurement failed, so forbid new allocations until a retry succeeds.
            state.estimate =
                Some(GrowthEstimate { ceiling: state.ceiling().min(resident_bytes), slack: 0 });
            return RETRY_DELAY;
        };
        let total_ceiling = decide::ceiling(resident_bytes, &capacities);
        let slack = decide::slack(&capacities);
        let max_reserve = total_ceiling / 3;
        let page_cache_reserve =
            self.page_cache_reserve.fetch_min(max_reserve, Ordering::Relaxed).min(max_reserve);
        state.estimate =
            Some(GrowthEstimate { ceiling: total_ceiling - page_cache_reserve, slack });
        state.is_at_limit = is_at_limit;
        state.hidden_limit =
            has_hidden_cgroup.then(|| state.hidden_limit.take().unwrap_or_default());
        decide::next_check_delay(slack).min(if has_hidden_cgroup {
            BALLAST_CHECK_INTERVAL
        } else {
            MAX_CHECK_INTERVAL
        })
    }

    /// Waits until the next memory measurement is due. Returns `false` on shutdown.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut state = self.state.lock();
        let should_wait = |state: &mut MemoryBudgetState| !state.is_woken && !state.is_stopped;
        match timeout {
            Some(timeout) => drop(self.wakeup.wait_while_for(&mut state, should_wait, timeout)),
            None => self.wakeup.wait_while(&mut state, should_wait),
        }
        state.is_woken = false;
        !state.is_stopped
    }

    /// Makes the current and all later calls of [`Self::wait`] return `false`.
    pub(crate) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.wakeup.notify_all();
    }

    fn wake(&self, state: &mut MemoryBudgetState) {
        state.is_woken = true;
        self.wakeup.notify_all();
    }

    fn system(&self) -> &SystemMemory {
        self.system.get_or_init(SystemMemory::new)
    }
}

impl MemoryBudgetState {
    fn ceiling(&self) -> u64 {
        let hidden_ceiling = self.hidden_limit.as_ref().map_or(u64::MAX, HiddenLimit::ceiling);
        self.estimate.map_or(hidden_ceiling, |estimate| estimate.ceiling.min(hidden_ceiling))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A budget of 500 MiB on a machine of 1 GiB, and a function that sets the available MiB.
    fn budget() -> (MemoryBudget, impl Fn(u64)) {
        let root = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(root.path().join("proc")).expect("made");
        let system = SystemMemory::with_root(root.path()).into();
        let budget = MemoryBudget { system, ..MemoryBudget::default() };
        budget.set_configured_limit(500 * MIB);
        assert!(budget.wait(None));
        (budget, move |mib| {
            let text = format!("MemTotal: 1048576 kB\nMemAvailable: {} kB\n", mib << 10);
            std::fs::write(root.path().join("proc/meminfo"), text).expect("written");
        })
    }

    #[test]
    fn the_limit_falls_and_rises_up_to_the_setting() {
        let (budget, leave) = budget();
        for (available, resident, limit) in [(900, 0, 500), (28, 500, 400), (700, 400, 500)] {
            leave(available);
            assert_eq!(budget.update_allowance(|| resident * MIB).limit, limit * MIB);
            assert_eq!(budget.exceeds_ceiling(502 * MIB), limit < 500);
        }
    }

    #[test]
    fn the_first_frame_after_a_rest_gets_a_new_reading_and_wakes_the_thread() {
        let (budget, leave) = budget();
        leave(900);
        assert_eq!(
            [0, 0].map(|resident| budget.update_allowance(|| resident).next_check_delay),
            [Some(MAX_CHECK_INTERVAL), None]
        );
        leave(130);
        assert_eq!(budget.try_grow(0, 2 * MIB), Some(2 * MIB));
        assert!(budget.wait(None));
    }

    #[test]
    fn pages_that_sockets_keep_are_noticed_without_the_thread() {
        for (kept_mib, expected) in [(0, 100), (2, 32)] {
            let (budget, leave) = budget();
            leave(128);
            budget.update_allowance(|| 400 * MIB);
            let is_replaced = |count: &u64| {
                leave(128 - count * kept_mib);
                budget.try_grow(400 * MIB, 2 * MIB).is_some()
            };
            assert_eq!((0..100).take_while(is_replaced).count(), expected);
        }
    }

    #[test]
    fn small_objects_get_up_to_a_third_while_they_miss() {
        let (budget, leave) = budget();
        leave(128);
        let limit_mib = || budget.update_allowance(|| 300 * MIB).limit / MIB;
        budget.record_small_miss(40 * MIB);
        assert_eq!(limit_mib(), 260);
        budget.record_small_miss(4000 * MIB);
        assert_eq!(limit_mib(), 200);
        (0..1600).for_each(|_| _ = budget.try_grow(300 * MIB, 2 * MIB));
        assert_eq!(limit_mib(), 300);
    }

    #[test]
    fn the_thread_rests_only_while_frames_can_wake_it() {
        let (budget, leave) = budget();
        leave(100);
        budget.update_allowance(|| 0);
        assert_eq!(
            budget.update_allowance(|| 0),
            FrameAllowance { limit: 0, next_check_delay: Some(MAX_CHECK_INTERVAL) }
        );
        budget.set_configured_limit(0);
        assert_eq!(budget.update_allowance(|| 0).next_check_delay, None);
        assert!(
            budget.update_allowance(|| 2 * MIB).next_check_delay.is_some(),
            "a reader still holds a frame"
        );
        budget.stop();
        assert!(!budget.wait(None));
    }
}
