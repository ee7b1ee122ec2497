//! All atomics and locks of the crate, so that loom can replace the standard ones.
#[cfg(loom)]
pub(crate) use loom::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence},
};
#[cfg(not(loom))]
pub(crate) use parking_lot::Mutex;
#[cfg(not(loom))]
pub(crate) use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence},
};

/// Runs `act` with the locked value. A poisoned lock is used like any other, because no panic can leave the values here
/// half changed.
#[cfg(loom)]
pub(crate) fn with<T, R>(mutex: &Mutex<T>, act: impl FnOnce(&mut T) -> R) -> R {
    let mut guard = mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    act(&mut guard)
}

/// Runs `act` with the locked value.
#[cfg(not(loom))]
pub(crate) fn with<T, R>(mutex: &Mutex<T>, act: impl FnOnce(&mut T) -> R) -> R {
    act(&mut mutex.lock())
}

/// Lets loom detect data races on a block's memory. Loom cannot track raw memory, so accesses are mirrored on this cell. Does nothing in
/// normal builds.
#[derive(Debug, Default)]
pub(crate) struct RaceDetector {
    #[cfg(loom)]
    cell: loom::cell::UnsafeCell<()>,
}

#[cfg_attr(not(loom), expect(clippy::unused_self, reason = "it has a field under loom only"))]
impl RaceDetector {
    pub(crate) fn read(&self) {
        #[cfg(loom)]
        self.cell.with(|_| ());
    }

    pub(crate) fn write(&self) {
        #[cfg(loom)]
        self.cell.with_mut(|_| ());
    }
}
