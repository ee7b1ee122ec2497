//! Sums usage by prefix in bounded memory. At the memory limit, the half of the prefixes with the least usage is dropped.
//!
//! Group totals are always exact. If a dropped prefix appears again, its sum lacks the earlier part. That is rare, because most keys arrive
//! in sorted order.
use std::cmp::Reverse;
use std::collections::HashMap;

use super::survey::UsageAmount;

/// Memory limit for tracked prefixes. Enough for about 50,000 typical prefixes, or 4,000 of maximum length.
const MAX_BYTES: usize = 8 << 20;
/// Memory that a prefix takes besides its text.
const ENTRY_BYTES: usize = 96;

/// Tracks the key prefixes that use the most space, in several groups (such as one per route) with a shared memory limit.
#[derive(Debug)]
pub(super) struct LargestPrefixes {
    groups: Vec<PrefixGroup>,
    memory_bytes: usize,
}

/// The usage per key prefix within one group, such as a route.
#[derive(Debug, Default)]
pub(super) struct PrefixGroup {
    pub(super) prefixes: HashMap<Box<str>, UsageAmount>,
    /// The total usage of the prefixes that are no longer tracked individually.
    pub(super) rest: UsageAmount,
}

impl LargestPrefixes {
    pub(super) fn new(group_count: usize) -> Self {
        Self { groups: (0..group_count).map(|_| PrefixGroup::default()).collect(), memory_bytes: 0 }
    }

    pub(super) fn add(&mut self, group: usize, prefix: &str, amount: UsageAmount) {
        if let Some(sum) = self.groups[group].prefixes.get_mut(prefix) {
            *sum += amount;
            return;
        }
        if self.memory_bytes > MAX_BYTES {
            self.retain_largest(
                self.groups.iter().map(|group| group.prefixes.len()).sum::<usize>() / 2,
            );
        }
        self.memory_bytes += prefix.len() + ENTRY_BYTES;
        self.groups[group].prefixes.insert(prefix.into(), amount);
    }

    /// Returns the groups, keeping only the `max_prefixes` largest prefixes across all of them.
    pub(super) fn into_groups(mut self, max_prefixes: usize) -> Vec<PrefixGroup> {
        self.retain_largest(max_prefixes);
        self.groups
    }

    fn retain_largest(&mut self, max_prefixes: usize) {
        let amounts = self.groups.iter().flat_map(|group| group.prefixes.values());
        let mut sizes: Vec<_> = amounts.map(|amount| Reverse(amount.bytes)).collect();
        if sizes.len() <= max_prefixes {
            return;
        }
        let (largest_sizes, &mut Reverse(cutoff), _) = sizes.select_nth_unstable(max_prefixes);
        let mut ties_to_keep = largest_sizes.iter().filter(|size| size.0 == cutoff).count();
        for PrefixGroup { prefixes, rest } in &mut self.groups {
            prefixes.retain(|prefix, amount| {
                if amount.bytes == cutoff && ties_to_keep > 0 {
                    ties_to_keep -= 1;
                } else if amount.bytes <= cutoff {
                    *rest += *amount;
                    self.memory_bytes -= prefix.len() + ENTRY_BYTES;
                    return false;
                }
                true
            });
            // Free the spare capacity. Otherwise every group could retain a table as large as the limit that all groups share.
            prefixes.shrink_to(4 * prefixes.len());
        }
    }
}
