//! [`MemoryBudget`] follows the available memory, and says how much of it frames may take.
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::decide::{self, LONGEST_PAUSE};
use super::hidden::HiddenLimit;
use super::system::SystemMemory;

/// Under a lower limit, frames may never be asked for, and so would not wake the thread that raises it.
const USEFUL_BYTES: u64 = 64 << 20;
/// The growth after which the memory is read again. The pause between readings allows only for that of other processes.
const GROWTH_STEP_BYTES: u64 = 32 << 20;
/// The pause after a reading has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Shared by the frames, which ask before they grow, and the thread that sets their limit.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    system: OnceLock<SystemMemory>,
    state: Mutex<State>,
    woken: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The most bytes that the user allows.
    setting: u64,
    /// The most bytes that the system has room for. `None`: not read yet.
    ceiling: Option<u64>,
    /// `None`: the limits can be read.
    hidden: Option<HiddenLimit>,
    /// Whether the last reading found no frames, and none was asked for since. The ceiling is then not kept up to date.
    is_idle: bool,
    is_woken: bool,
    is_stopped: bool,
}

/// The result of a reading.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FrameAllowance {
    /// The limit of the frames, in bytes.
    pub(crate) limit: u64,
    /// The time until the next reading. `None`: until a frame is asked for.
    pub(crate) pause: Option<Duration>,
}

impl MemoryBudget {
    /// Changes the most bytes that the user allows.
    pub(crate) fn set(&self, bytes: u64) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.setting, bytes) != bytes {
            // So that an operator can have the limit measured again.
            state.hidden = None;
        }
        self.wake(&mut state);
    }

    /// The most bytes that the user allows.
    pub(crate) fn setting(&self) -> u64 {
        self.state.lock().setting
    }

    /// Reads how much memory is available. `resident` returns the bytes that frames take.
    pub(crate) fn review(&self, resident: impl Fn() -> u64) -> FrameAllowance {
        let before = resident();
        let reading = self.system().read();
        // Frames that came or went during the reading may count as available, and must not count twice.
        let after = resident();
        let mut state = self.state.lock();
        let Ok(reading) = reading else {
            // Without figures, frames must not grow.
            let ceiling = state.ceiling.map_or(after, |last| last.min(after));
            state.ceiling = Some(ceiling);
            let limit = state.ceiling_at(after).min(state.setting);
            return FrameAllowance { limit, pause: Some(RETRY_PAUSE) };
        };
        state.hidden = reading.is_hidden.then(|| state.hidden.take().unwrap_or_default());
        state.ceiling = Some(decide::ceiling(before.min(after), &reading.rooms));
        let limit = state.ceiling_at(after).min(state.setting);
        // Only the second idle reading rests, because a frame that was just allowed may not be resident yet.
        let was_idle = std::mem::replace(&mut state.is_idle, after == 0);
        let retry = state.hidden.as_ref().and_then(HiddenLimit::pause);
        let pause = match after {
            0 if was_idle && limit >= state.setting.min(USEFUL_BYTES) => None,
            0 => Some(LONGEST_PAUSE),
            _ => Some(decide::pause(&reading.rooms).min(retry.unwrap_or(LONGEST_PAUSE))),
        };
        FrameAllowance { limit, pause }
    }

    /// Whether frames that take `resident` bytes may take `more`. Usually no system call, or one if the limit is hidden.
    pub(crate) fn may_grow(&self, resident: u64, more: u64) -> bool {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.is_idle) {
            let reading = self.system().read();
            state.ceiling =
                Some(reading.map_or(resident, |own| decide::ceiling(resident, &own.rooms)));
            self.wake(&mut state);
        }
        let fits = resident + more <= state.ceiling_at(resident);
        if !fits || (resident + more).is_multiple_of(GROWTH_STEP_BYTES) {
            self.wake(&mut state);
        }
        fits
    }

    /// Waits until the next reading is due. `false`: the cache is closed.
    pub(crate) fn wait(&self, pause: Option<Duration>) -> bool {
        let mut state = self.state.lock();
        let sleeps = |state: &mut State| !state.is_woken && !state.is_stopped;
        match pause {
            Some(pause) => drop(self.woken.wait_while_for(&mut state, sleeps, pause)),
            None => self.woken.wait_while(&mut state, sleeps),
        }
        state.is_woken = false;
        !state.is_stopped
    }

    /// Ends [`Self::wait`] for good.
    pub(crate) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.woken.notify_all();
    }

    fn wake(&self, state: &mut State) {
        state.is_woken = true;
        self.woken.notify_all();
    }

    fn system(&self) -> &SystemMemory {
        self.system.get_or_init(SystemMemory::new)
    }
}

impl State {
    fn ceiling_at(&mut self, resident: u64) -> u64 {
        let measured = self.hidden.as_mut().and_then(|hidden| hidden.ceiling(resident));
        measured.into_iter().chain(self.ceiling).min().unwrap_or(u64::MAX)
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
        let system = SystemMemory::below(root.path()).into();
        let budget = MemoryBudget { system, ..MemoryBudget::default() };
        budget.set(500 * MIB);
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
            assert_eq!(budget.review(|| resident * MIB).limit, limit * MIB);
        }
    }

    #[test]
    fn the_first_frame_after_a_rest_gets_a_new_reading_and_wakes_the_thread() {
        let (budget, leave) = budget();
        leave(900);
        assert_eq!(
            [0, 0].map(|resident| budget.review(|| resident).pause),
            [Some(LONGEST_PAUSE), None]
        );
        leave(130);
        assert!(budget.may_grow(0, 2 * MIB) && !budget.may_grow(2 * MIB, 2 * MIB));
        assert!(budget.wait(None));
    }

    #[test]
    fn the_thread_rests_only_while_frames_can_wake_it() {
        let (budget, leave) = budget();
        leave(100);
        budget.review(|| 0);
        assert_eq!(budget.review(|| 0), FrameAllowance { limit: 0, pause: Some(LONGEST_PAUSE) });
        budget.set(0);
        assert_eq!(budget.review(|| 0).pause, None);
        assert!(budget.review(|| 2 * MIB).pause.is_some(), "a reader still holds a frame");
        budget.stop();
        assert!(!budget.wait(None));
    }
}
