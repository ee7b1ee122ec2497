//! [`HiddenLimit`] measures the limit of a cgroup whose files the process cannot see, as under `ip netns exec`.
//!
//! A group at its limit loses a ballast before it loses a process. If new ones do not fit either, the group is full. The kernel
//! also prefers pages of files that are in active use to the ballast, so these count as taken.
use std::io;
use std::time::{Duration, Instant};

use crate::sys::ballast::Ballast;

const BALLAST_BYTES: usize = 64 << 20;
/// Frames may take this much without a measurement.
const LEAST_BYTES: u64 = 64 << 20;

/// New ballasts in a row that must fail. A system that reclaims ahead of need (DAMON) takes one now and then without any limit.
const ATTEMPTS: u32 = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

/// The search for the limit, or its result.
#[derive(Debug, Default)]
pub(super) struct HiddenLimit {
    ballast: Option<Ballast>,
    verdict: Verdict,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    #[default]
    HasRoom,
    /// Frames stay at `held` bytes until a ballast fits.
    InDoubt { held: u64, failures: u32, retry: Instant },
    /// Frames may take this many bytes from now on.
    Found(u64),
}

impl Verdict {
    /// The verdict after `spare` bytes of a ballast have fitted beside `resident` bytes of frames.
    fn after(self, resident: u64, spare: usize, now: Instant) -> Self {
        let failures = if let Self::InDoubt { failures, .. } = self { failures + 1 } else { 1 };
        if spare == BALLAST_BYTES {
            Self::HasRoom
        } else if failures < ATTEMPTS {
            Self::InDoubt { held: resident, failures, retry: now + ATTEMPT_PAUSE }
        } else {
            Self::Found(resident.midpoint(spare as u64).max(LEAST_BYTES))
        }
    }
}

impl HiddenLimit {
    /// The most bytes that frames may take, which take `resident` bytes now. `None`: the group is not full.
    pub(super) fn ceiling(&mut self, resident: u64) -> Option<u64> {
        match self.verdict {
            Verdict::Found(_) => {}
            _ if resident < LEAST_BYTES => self.verdict = Verdict::HasRoom,
            Verdict::InDoubt { retry, .. } if Instant::now() < retry => {}
            _ => self.measure(resident),
        }
        if resident == 0 {
            self.ballast = None;
        }
        match self.verdict {
            Verdict::HasRoom => None,
            Verdict::InDoubt { held: bytes, .. } | Verdict::Found(bytes) => Some(bytes),
        }
    }

    /// The time after which a doubt needs another call of [`Self::ceiling`].
    pub(super) fn pause(&self) -> Option<Duration> {
        matches!(self.verdict, Verdict::InDoubt { .. }).then_some(ATTEMPT_PAUSE)
    }

    fn measure(&mut self, resident: u64) {
        // Without a measurement, growth could end the process.
        let spare = self.spare().unwrap_or(0);
        self.verdict = self.verdict.after(resident, spare, Instant::now());
        match self.verdict {
            Verdict::HasRoom => {}
            Verdict::InDoubt { failures, .. } => {
                tracing::debug!(resident, spare, failures, "a ballast did not fit into the cgroup");
            }
            Verdict::Found(bytes) => {
                self.ballast = None;
                tracing::warn!(
                    "the cgroup is full, and its limit cannot be read in /sys/fs/cgroup; frames take at most {} MiB from now on",
                    bytes >> 20
                );
            }
        }
    }

    /// The bytes of the ballast that fit into the group.
    fn spare(&mut self) -> io::Result<usize> {
        let ballast = match &mut self.ballast {
            Some(ballast) => ballast,
            none => none.insert(Ballast::new(BALLAST_BYTES)?),
        };
        if ballast.resident()? == BALLAST_BYTES {
            return Ok(BALLAST_BYTES);
        }
        // A page cache that turns over displaces an old ballast too.
        ballast.renew()?;
        ballast.resident()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_in_a_row_find_the_limit() {
        let now = Instant::now();
        let doubt =
            |failures| Verdict::InDoubt { held: 900 << 20, failures, retry: now + ATTEMPT_PAUSE };
        for (resident_mib, spare_mib, expected) in [
            (900_u64, &[64][..], Verdict::HasRoom),
            (900, &[60, 60, 60, 60], doubt(4)),
            (900, &[60, 60, 60, 60, 64, 0], doubt(1)),
            (900, &[0, 62, 62, 62, 60], Verdict::Found(480 << 20)),
            (64, &[0; 5], Verdict::Found(64 << 20)),
        ] {
            let next = |verdict: Verdict, spare: &usize| {
                verdict.after(resident_mib << 20, spare << 20, now)
            };
            assert_eq!(spare_mib.iter().fold(Verdict::HasRoom, next), expected, "{spare_mib:?}");
        }
    }
}
