//! Sums by prefix in bounded memory. When that is full, the smaller half of the prefixes gives way.
//!
//! The sums of the groups are always exact. A prefix that gives way and comes again lacks its earlier part. Most keys come in their
//! order, so that is rare.
use std::cmp::Reverse;
use std::collections::HashMap;

use super::survey::UsageAmount;

/// Memory for the prefixes: for about 50,000 usual ones, or 4,000 of the longest.
const MAX_BYTES: usize = 8 << 20;
/// Memory that a prefix takes besides its text.
const ENTRY_BYTES: usize = 96;

/// The largest prefixes of several groups.
#[derive(Debug)]
pub(super) struct LargestPrefixes {
    groups: Vec<PrefixGroup>,
    held_bytes: usize,
}

/// The sums of one group.
#[derive(Debug, Default)]
pub(super) struct PrefixGroup {
    pub(super) prefixes: HashMap<Box<str>, UsageAmount>,
    /// The sum of the prefixes that were dropped to save memory.
    pub(super) rest: UsageAmount,
}

impl LargestPrefixes {
    pub(super) fn new(groups: usize) -> Self {
        Self { groups: (0..groups).map(|_| PrefixGroup::default()).collect(), held_bytes: 0 }
    }

    pub(super) fn add(&mut self, group: usize, prefix: &str, amount: UsageAmount) {
        if let Some(sum) = self.groups[group].prefixes.get_mut(prefix) {
            *sum += amount;
            return;
        }
        if self.held_bytes > MAX_BYTES {
            self.keep(self.groups.iter().map(|group| group.prefixes.len()).sum::<usize>() / 2);
        }
        self.held_bytes += prefix.len() + ENTRY_BYTES;
        self.groups[group].prefixes.insert(prefix.into(), amount);
    }

    /// The groups, with at most `max_prefixes` prefixes together.
    pub(super) fn into_groups(mut self, max_prefixes: usize) -> Vec<PrefixGroup> {
        self.keep(max_prefixes);
        self.groups
    }

    fn keep(&mut self, max_prefixes: usize) {
        let all = self.groups.iter().flat_map(|group| group.prefixes.values());
        let mut sizes: Vec<_> = all.map(|amount| Reverse(amount.bytes)).collect();
        if sizes.len() <= max_prefixes {
            return;
        }
        let (kept, &mut Reverse(edge), _) = sizes.select_nth_unstable(max_prefixes);
        let mut kept_at_edge = kept.iter().filter(|size| size.0 == edge).count();
        for PrefixGroup { prefixes, rest } in &mut self.groups {
            prefixes.retain(|prefix, amount| {
                if amount.bytes == edge && kept_at_edge > 0 {
                    kept_at_edge -= 1;
                } else if amount.bytes <= edge {
                    *rest += *amount;
                    self.held_bytes -= prefix.len() + ENTRY_BYTES;
                    return false;
                }
                true
            });
            // Otherwise each group in turn could keep a table of the full size.
            prefixes.shrink_to(4 * prefixes.len());
        }
    }
}
