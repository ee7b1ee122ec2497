//! How a request behind a route was answered: for metrics, the access log and the dashboard.
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use straightway_proxy::Served;

/// How the current request of a connection was answered, if it is behind a route. Written by one thread.
#[derive(Debug, Default)]
pub(crate) struct ServedNote {
    /// The number of a [`Served`] plus one; 0: there is no route.
    how: AtomicU8,
    /// How long the request waited for its origin; 0: not at all.
    origin_ns: AtomicU64,
}

impl ServedNote {
    /// `origin`: how long the request waited for its origin.
    pub(crate) fn set(&self, how: Served, origin: Option<Duration>) {
        self.how.store(how as u8 + 1, Ordering::Relaxed);
        let ns = origin.map_or(0, |took| u64::try_from(took.as_nanos()).unwrap_or(u64::MAX).max(1));
        self.origin_ns.store(ns, Ordering::Relaxed);
    }

    /// How the request was answered; `None` without a route.
    pub(crate) fn how(&self) -> Option<Served> {
        let number = self.how.load(Ordering::Relaxed).checked_sub(1)?;
        Served::ALL.get(usize::from(number)).copied()
    }

    /// How long the request waited for its origin, if it did.
    pub(crate) fn origin_time(&self) -> Option<Duration> {
        let ns = self.origin_ns.load(Ordering::Relaxed);
        (ns > 0).then(|| Duration::from_nanos(ns))
    }

    /// Forgets the request.
    pub(crate) fn clear(&self) {
        self.how.store(0, Ordering::Relaxed);
        self.origin_ns.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_numbered_in_the_order_of_the_table() {
        for (number, how) in Served::ALL.into_iter().enumerate() {
            assert_eq!(how as usize, number, "{how:?}");
        }
    }

    #[test]
    fn a_note_holds_one_request() {
        let note = ServedNote::default();
        assert_eq!((note.how(), note.origin_time()), (None, None));
        for how in Served::ALL {
            note.set(how, None);
            assert_eq!(note.how(), Some(how));
        }
        note.set(Served::Miss, Some(Duration::from_millis(3)));
        assert_eq!(note.origin_time(), Some(Duration::from_millis(3)));
        note.clear();
        assert_eq!((note.how(), note.origin_time()), (None, None));
    }
}
