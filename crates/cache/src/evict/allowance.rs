//! The allowance for copies of used objects, which bounds the bytes that eviction adds to the writes.
use crate::format::units::CHUNK_BYTES;

/// A token bucket of bytes. It starts full, so that a hot set can be saved from the first scan.
#[derive(Debug)]
pub(super) struct CopyAllowance {
    bytes: u64,
    full: u64,
}

/// The allowance grows by this percentage of the evicted bytes.
const RATE_PERCENT: u64 = 2;
/// The greatest allowance, as a percentage of the cache's capacity.
const FULL_PERCENT: u64 = 25;

impl CopyAllowance {
    pub(super) fn new(capacity: u64) -> Self {
        let full = capacity / 100 * FULL_PERCENT;
        Self { bytes: full, full }
    }

    /// Notes that a segment of `bytes` bytes is evicted.
    pub(super) fn earn(&mut self, bytes: u64) {
        self.bytes = self.full.min(self.bytes + bytes * RATE_PERCENT / 100);
    }

    /// Whether `bytes` bytes may be copied to keep an object of `object_bytes` bytes that has `uses` marks of use.
    pub(super) fn spend(&mut self, bytes: u64, object_bytes: u64, uses: u64) -> bool {
        // The less a copy promises, the more of the allowance it must leave to others.
        let is_small = object_bytes < CHUNK_BYTES as u64;
        let leaves_percent = match uses {
            0 => return false,
            1 if !is_small => 90,
            1 | 2 => 75,
            _ => 0,
        };
        // A few parts of a long body are always worth their copy, because all other parts depend on them.
        let is_granted =
            bytes * 4 <= object_bytes || self.bytes >= bytes + self.full / 100 * leaves_percent;
        if is_granted {
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        is_granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn copies(allowance: &mut CopyAllowance, uses: u64) -> usize {
        std::iter::from_fn(|| allowance.spend(MIB, MIB, uses).then_some(())).count()
    }

    #[test]
    fn objects_with_fewer_uses_leave_the_allowance_to_those_with_more() {
        let mut allowance = CopyAllowance::new(1000 * MIB);
        let granted = [0, 1, 2, 3].map(|uses| copies(&mut allowance, uses));
        assert!(granted[0] == 0 && !granted[1..].contains(&0), "{granted:?}");
        assert!(allowance.spend(MIB, 100 * MIB, 1), "one part saves a hundred");
        allowance.earn(1000 * MIB);
        assert_eq!(copies(&mut allowance, 1), 0);
        assert!((1..50).contains(&copies(&mut allowance, 3)));
    }
}
