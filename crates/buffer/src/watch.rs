//! The call sites that acquired the buffers in use. Recorded in debug builds only, because it takes a lock for each buffer.
use std::fmt;
use std::panic::Location;

use crate::raw::block::{HomePool, RawIdleBlock};

/// A report of the buffers that were acquired from a pool and not yet returned.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeakReport {
    /// The pool's name.
    pub pool: &'static str,
    /// Number of buffers in use.
    pub outstanding: u64,
    /// The call sites that acquired the buffers, each with its number of buffers, the highest
    /// first. Empty in release builds.
    pub places: Vec<(&'static Location<'static>, usize)>,
}

impl fmt::Display for LeakReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} buffers are out", self.pool, self.outstanding)?;
        self.places.iter().try_for_each(|(place, count)| write!(f, "\n  {count} taken at {place}"))
    }
}

#[cfg(all(debug_assertions, not(loom)))]
#[derive(Debug, Default)]
pub(crate) struct LeakTracker {
    out: parking_lot::Mutex<std::collections::HashMap<usize, &'static Location<'static>>>,
}

#[cfg(all(debug_assertions, not(loom)))]
impl LeakTracker {
    #[track_caller]
    pub(crate) fn lent<H: HomePool>(&self, block: &RawIdleBlock<H>) {
        self.out.lock().insert(block.id(), Location::caller());
    }

    pub(crate) fn back<H: HomePool>(&self, block: &RawIdleBlock<H>) {
        let known = self.out.lock().remove(&block.id());
        debug_assert!(known.is_some(), "a buffer came back twice");
    }

    pub(crate) fn report(&self, pool: &'static str, outstanding: u64) -> LeakReport {
        let mut places: Vec<(&'static Location<'static>, usize)> = Vec::new();
        for place in self.out.lock().values().copied() {
            match places.iter_mut().find(|(known, _)| *known == place) {
                Some((_, count)) => *count += 1,
                None => places.push((place, 1)),
            }
        }
        places.sort_by_key(|(place, count)| (std::cmp::Reverse(*count), place.line()));
        LeakReport { pool, outstanding, places }
    }
}

#[cfg(not(all(debug_assertions, not(loom))))]
#[derive(Debug, Default)]
pub(crate) struct LeakTracker(());

#[cfg(not(all(debug_assertions, not(loom))))]
#[expect(clippy::unused_self, reason = "the interface of debug builds")]
impl LeakTracker {
    pub(crate) fn lent<H: HomePool>(&self, _: &RawIdleBlock<H>) {}

    pub(crate) fn back<H: HomePool>(&self, _: &RawIdleBlock<H>) {}

    pub(crate) fn report(&self, pool: &'static str, outstanding: u64) -> LeakReport {
        LeakReport { pool, outstanding, places: Vec::new() }
    }
}
