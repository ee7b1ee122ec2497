//! Lets a send rely on the check of its pages that its thread has just made.
//!
//! A server checks the pages of a body before it writes the head, and the send would check them again a few microseconds later. Each
//! check is a system call. The system can drop a page between any check and its send, and this adds no more to that time than one call.
use std::cell::Cell;
use std::time::{Duration, Instant};

use super::side::ReadSide;
use crate::zero_copy::FileRange;

const MAX_AGE: Duration = Duration::from_micros(10);

#[derive(Clone, Copy)]
struct PassedCheck {
    /// The address of the cache's [`ReadSide`].
    cache: usize,
    range: FileRange,
    ended: Instant,
}

thread_local! {
    static LAST: Cell<Option<PassedCheck>> = const { Cell::new(None) };
}

impl ReadSide {
    /// Notes that a range was found in verified pages a moment ago.
    pub(super) fn note_sendable(&self, range: FileRange) {
        let cache = std::ptr::from_ref(self).addr();
        LAST.set(Some(PassedCheck { cache, range, ended: Instant::now() }));
    }

    /// As [`Self::is_sendable`], directly before the range is sent.
    pub(crate) fn may_send(&self, range: FileRange) -> bool {
        let is_this = |check: PassedCheck| {
            (check.cache, check.range) == (std::ptr::from_ref(self).addr(), range)
                && check.ended.elapsed() < MAX_AGE
        };
        LAST.take().is_some_and(is_this) && !self.is_memory_short() || self.is_sendable(range)
    }
}
