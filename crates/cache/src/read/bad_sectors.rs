//! [`BadSectors`]: limits the kept objects that failed reads may drop.

/// Maximum number of read errors per hour that are treated as bad sectors. More errors suggest a wider disk failure, which may be
/// temporary.
const MAX_BAD_SECTORS: u32 = 16;
const COUNT_WINDOW_MS: u64 = 3_600_000;

/// Counts the bad sectors found on one disk in the current one-hour period. A period starts at its first bad sector.
#[derive(Debug, Default)]
pub(super) struct BadSectors {
    count: u32,
    period_end_ms: u64,
}

impl BadSectors {
    /// Counts a bad sector. Returns `false` if the current hour's count now exceeds [`MAX_BAD_SECTORS`].
    pub(super) fn admit(&mut self, now_ms: u64) -> bool {
        if now_ms >= self.period_end_ms {
            *self = Self { count: 0, period_end_ms: now_ms.saturating_add(COUNT_WINDOW_MS) };
        }
        self.count = self.count.saturating_add(1);
        self.count <= MAX_BAD_SECTORS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_admits_a_few_bad_sectors() {
        let mut sectors = BadSectors::default();
        for start in [5, 5 + COUNT_WINDOW_MS] {
            assert!((0..MAX_BAD_SECTORS).all(|_| sectors.admit(start)));
            assert!(!sectors.admit(start + COUNT_WINDOW_MS - 1));
        }
    }
}
