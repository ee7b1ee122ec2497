//! Limits write amplification: the bytes that eviction may copy to save recently used objects.
use crate::format::units::CHUNK_BYTES;

/// A token bucket that limits how many bytes eviction may copy to save recently used objects. It starts full, so that hot objects survive
/// the first scan.
#[derive(Debug)]
pub(super) struct CopyBudget {
    available_bytes: u64,
    bucket_size: u64,
}

/// The refill rate of the [`CopyBudget`] token bucket, as a percentage of the evicted bytes.
const REFILL_PERCENT: u64 = 2;
/// The size of the [`CopyBudget`] token bucket, as a percentage of the cache's capacity.
const BUCKET_PERCENT: u64 = 25;

impl CopyBudget {
    pub(super) fn new(capacity: u64) -> Self {
        let bucket_size = capacity / 100 * BUCKET_PERCENT;
        Self { available_bytes: bucket_size, bucket_size }
    }

    /// Refills the token bucket for the eviction of a segment of `bytes` bytes.
    pub(super) fn refill(&mut self, bytes: u64) {
        self.available_bytes =
            self.bucket_size.min(self.available_bytes + bytes * REFILL_PERCENT / 100);
    }

    /// Tries to take `bytes` from the token bucket, to save an object from eviction by copying. `object_bytes` is the object's full size,
    /// and `use_count` says how much it was used (0 to 3). Returns whether the copy is allowed.
    pub(super) fn try_spend(&mut self, bytes: u64, object_bytes: u64, use_count: u64) -> bool {
        // Reserve part of the bucket for hot objects. The lower an object's use count, the fuller the bucket must remain after its copy.
        let is_small = object_bytes < CHUNK_BYTES as u64;
        let reserve_percent = match use_count {
            0 => return false,
            1 if !is_small => 90,
            1 | 2 => 75,
            _ => 0,
        };
        // Always allow copying up to a quarter of an object, because losing those parts would make the rest of the body useless.
        let is_granted = bytes * 4 <= object_bytes
            || self.available_bytes >= bytes + self.bucket_size / 100 * reserve_percent;
        if is_granted {
            self.available_bytes = self.available_bytes.saturating_sub(bytes);
        }
        is_granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn copies(copy_budget: &mut CopyBudget, uses: u64) -> usize {
        std::iter::from_fn(|| copy_budget.try_spend(MIB, MIB, uses).then_some(())).count()
    }

    #[test]
    fn objects_with_fewer_uses_leave_the_allowance_to_those_with_more() {
        let mut copy_budget = CopyBudget::new(1000 * MIB);
        let granted = [0, 1, 2, 3].map(|uses| copies(&mut copy_budget, uses));
        assert!(granted[0] == 0 && !granted[1..].contains(&0), "{granted:?}");
        assert!(copy_budget.try_spend(MIB, 100 * MIB, 1), "one part saves a hundred");
        copy_budget.refill(1000 * MIB);
        assert_eq!(copies(&mut copy_budget, 1), 0);
        assert!((1..50).contains(&copies(&mut copy_budget, 3)));
    }
}
