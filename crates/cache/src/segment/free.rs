//! The free regions, as runs. No operation looks at all regions, because a large file has 250,000 of them.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The free regions of the cache file, stored as runs of consecutive regions. Adjacent runs are always merged.
#[derive(Debug, Default)]
pub(super) struct FreeRuns {
    /// Maps the first region of each free run to the run's exclusive end.
    ends: BTreeMap<u32, u32>,
    /// The free runs as `(length, first region)`, ordered for best-fit search.
    by_len: BTreeSet<(u32, u32)>,
    region_count: u32,
}

impl FreeRuns {
    /// Number of free regions.
    pub(super) fn regions(&self) -> u32 {
        self.region_count
    }

    /// Finds the shortest free run of at least `region_count` regions, and returns its start. Best fit saves the longer runs for large
    /// objects.
    pub(super) fn best_fit(&self, region_count: u32) -> Option<u32> {
        self.by_len.range((region_count, 0)..).next().map(|(_, start)| *start)
    }

    /// Finds the highest start of `region_count` free regions that `is_wanted` accepts.
    pub(super) fn last_fit(
        &self,
        region_count: u32,
        is_wanted: impl Fn(u32) -> bool,
    ) -> Option<u32> {
        let starts = |(start, end): (&u32, &u32)| *start..(end + 1).saturating_sub(region_count);
        self.ends.iter().flat_map(starts).rfind(|start| is_wanted(*start))
    }

    /// Marks the regions in `run` as free, merging them with adjacent free runs.
    pub(super) fn mark_free(&mut self, mut run: Range<u32>) {
        if let Some(previous_run) = run.start.checked_sub(1).and_then(|last| self.remove_at(last)) {
            run.start = previous_run.start;
        }
        if let Some(next_run) = self.remove_at(run.end) {
            run.end = next_run.end;
        }
        self.insert(run);
    }

    /// Marks the regions in `run` as used. All of them must be free.
    pub(super) fn mark_used(&mut self, run: Range<u32>) {
        if let Some(free_run) = self.remove_at(run.start) {
            self.insert(free_run.start..run.start);
            self.insert(run.end..free_run.end);
        }
    }

    fn insert(&mut self, run: Range<u32>) {
        if !run.is_empty() {
            self.ends.insert(run.start, run.end);
            self.by_len.insert((run.end - run.start, run.start));
            self.region_count += run.end - run.start;
        }
    }

    /// Removes the run that contains a region.
    fn remove_at(&mut self, region: u32) -> Option<Range<u32>> {
        let (&start, &end) =
            self.ends.range(..=region).next_back().filter(|(_, end)| **end > region)?;
        self.ends.remove(&start);
        self.by_len.remove(&(end - start, start));
        self.region_count -= end - start;
        Some(start..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_finds_what_a_look_at_every_region_finds(ops in proptest::collection::vec((0..24u32, 1..5u32), 1..80)) {
            let mut runs = FreeRuns::default();
            runs.mark_free(0..28);
            let mut free: BTreeSet<u32> = (0..28).collect();
            for (start, len) in ops {
                let run = start..start + len;
                if run.clone().all(|region| free.contains(&region)) {
                    free.retain(|region| !run.contains(region));
                    runs.mark_used(run);
                } else if !run.clone().any(|region| free.contains(&region)) {
                    free.extend(run.clone());
                    runs.mark_free(run);
                }
                let all: Vec<u32> = free.iter().copied().collect();
                let long_enough = all.chunk_by(|region, next| region + 1 == *next).filter(|run| run.len() >= len as usize);
                prop_assert_eq!(runs.best_fit(len), long_enough.min_by_key(|run| run.len()).map(|run| run[0]));
                prop_assert_eq!(runs.regions() as usize, all.len());
            }
        }
    }
}
