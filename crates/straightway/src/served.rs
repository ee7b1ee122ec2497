//! Records how a proxied request was served, for metrics, the access log and the dashboard.
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use straightway_proxy::ProxyCacheOutcome;
use straightway_proxy::{Reason, RouteId};

/// The outcome of a proxied request: its route, how it was served, and the reason if it was not a cache hit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RouteOutcome {
    pub(crate) route: RouteId,
    pub(crate) served: ProxyCacheOutcome,
    pub(crate) reason: Option<Reason>,
}

/// Holds the outcome of a connection's current request, if that request was proxied. Only one thread writes it.
#[derive(Debug, Default)]
pub(crate) struct RouteOutcomeCell {
    /// A [`RouteOutcome`] packed as `(served + 1) | (reason + 1) << 8 | route << 16`. The reason byte is 0 without a reason, and the whole
    /// value is 0 without a route.
    outcome: AtomicU32,
    /// How long the request waited for its origin, in nanoseconds, or 0 if it did not wait.
    origin_ns: AtomicU64,
}

impl RouteOutcomeCell {
    /// Records how the current request was answered. `origin_wait` is how long the request waited for its origin.
    pub(crate) fn set(&self, outcome: RouteOutcome, origin_wait: Option<Duration>) {
        let RouteOutcome { route, served, reason } = outcome;
        let reason = reason.map_or(0, |reason| reason as u32 + 1);
        let packed = (served as u32 + 1) | reason << 8 | u32::from(route.0) << 16;
        self.outcome.store(packed, Ordering::Relaxed);
        let ns = origin_wait
            .map_or(0, |duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX).max(1));
        self.origin_ns.store(ns, Ordering::Relaxed);
    }

    /// Returns the outcome of the current request, or `None` if no proxy route has served it.
    pub(crate) fn outcome(&self) -> Option<RouteOutcome> {
        let packed = self.outcome.load(Ordering::Relaxed);
        if packed == 0 {
            return None;
        }
        let served = packed as usize & 0xff;
        let reason = (packed as usize >> 8) & 0xff;
        Some(RouteOutcome {
            route: RouteId((packed >> 16) as u16),
            served: ProxyCacheOutcome::ALL[served - 1],
            reason: if reason == 0 { None } else { Some(Reason::ALL[reason - 1]) },
        })
    }

    /// Returns how the current request was served (a cache hit, for example), or `None` if no proxy route has served it.
    pub(crate) fn served(&self) -> Option<ProxyCacheOutcome> {
        self.outcome().map(|outcome| outcome.served)
    }

    /// How long the request waited for its origin, if it did.
    pub(crate) fn origin_time(&self) -> Option<Duration> {
        let ns = self.origin_ns.load(Ordering::Relaxed);
        (ns > 0).then(|| Duration::from_nanos(ns))
    }

    /// Resets the recorded outcome and origin wait time.
    pub(crate) fn clear(&self) {
        self.outcome.store(0, Ordering::Relaxed);
        self.origin_ns.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_numbered_in_the_order_of_the_table() {
        for (number, how) in ProxyCacheOutcome::ALL.into_iter().enumerate() {
            assert_eq!(how as usize, number, "{how:?}");
        }
    }

    #[test]
    fn a_note_holds_one_request() {
        let note = RouteOutcomeCell::default();
        assert_eq!((note.outcome(), note.origin_time()), (None, None));
        for how in ProxyCacheOutcome::ALL {
            for reason in Reason::ALL.map(Some).into_iter().chain([None]) {
                for route in [RouteId(0), RouteId(300), RouteId::OTHER] {
                    note.set(RouteOutcome { route, served: how, reason }, None);
                    assert_eq!(note.outcome(), Some(RouteOutcome { route, served: how, reason }));
                }
            }
        }
        let miss =
            RouteOutcome { route: RouteId(0), served: ProxyCacheOutcome::Miss, reason: None };
        note.set(miss, Some(Duration::from_millis(3)));
        assert_eq!(note.origin_time(), Some(Duration::from_millis(3)));
        note.clear();
        assert_eq!((note.outcome(), note.origin_time()), (None, None));
    }
}
