//! How long to wait before dialling again. The caller does the waiting.
use std::time::Duration;

/// Exponential backoff between connection attempts, with jitter so that nodes do not retry in lockstep.
#[derive(Debug)]
pub(crate) struct Backoff {
    initial_delay: Duration,
    max_delay: Duration,
    current_delay: Duration,
    seed: u64,
}

impl Backoff {
    pub(crate) fn new(initial_delay: Duration, max_delay: Duration, seed: u64) -> Self {
        Self { initial_delay, max_delay, current_delay: initial_delay, seed: seed | 1 }
    }

    pub(crate) fn reset(&mut self) {
        self.current_delay = self.initial_delay;
    }

    /// Returns the current delay with ±25% jitter, and doubles the delay for the next call.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.current_delay;
        self.current_delay = (delay * 2).min(self.max_delay);
        // A xorshift generator is sufficient, because the jitter only has to differ between nodes.
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        let eighths = 6 + u32::try_from(self.seed % 5).unwrap_or(0);
        delay * eighths / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_most_and_differ() {
        let first = Duration::from_millis(50);
        let longest = Duration::from_secs(1);
        let mut backoff = Backoff::new(first, longest, 7);
        for expected in [50, 100, 200, 400, 800, 1000, 1000].map(Duration::from_millis) {
            let wait = backoff.next_delay();
            assert!(
                wait >= expected * 3 / 4 && wait <= expected * 5 / 4,
                "{wait:?} of {expected:?}"
            );
        }
        backoff.reset();
        assert!(backoff.next_delay() <= first * 5 / 4);
        let mut other = Backoff::new(first, longest, 8);
        let waits =
            |backoff: &mut Backoff| (0..8).map(|_| backoff.next_delay()).collect::<Vec<_>>();
        backoff.reset();
        assert_ne!(waits(&mut backoff), waits(&mut other));
    }
}
