//! Chooses the runs to merge next.
use super::run::RunSize;

/// Maximum number of names (keys and tag entries) held in memory before they are written to disk as a sorted run.
pub(super) const MAX_MEMTABLE_NAMES: usize = 1 << 16;
/// The merge fan-in: this many sorted runs of similar size are merged into one.
const MERGE_FAN_IN: usize = 8;
/// Maximum number of sorted runs. Merging keeps the count far lower: about seven runs per size class.
pub(super) const MAX_RUNS: usize = 96;
/// Number of deleted or duplicate keys that are always tolerated, so that a small index is not merged over and over.
const TOLERATED_STALE_NAMES: u64 = 4 * MAX_MEMTABLE_NAMES as u64;
/// Maximum number of key index entries per object: one for the key and one per tag.
const MAX_NAMES_PER_OBJECT: u64 = 1 + crate::format::extent::MAX_TAGS as u64;

/// Chooses the sorted runs to merge next, as indices into `sizes`. Returns `None` if no merge is due.
///
/// If most keys are obsolete, all runs are merged. If such a full merge removed less than a quarter of the entries, pass the number of
/// remaining entries as `futile_merge_names`. Otherwise pass 0. To avoid repeating useless work, the next full merge waits until the index
/// exceeds `1.5 * futile_merge_names` entries.
pub(super) fn next_merge(
    sizes: &[RunSize],
    object_count: u64,
    futile_merge_names: u64,
) -> Option<Vec<usize>> {
    let (keys, names) =
        sizes.iter().fold((0, 0), |(keys, names), size| (keys + size.keys, names + size.names()));
    // Merge all runs once at least half of the keys are deleted or duplicates. At that threshold, full merges write each key only about
    // twice.
    if keys > 2 * object_count + TOLERATED_STALE_NAMES
        && names > futile_merge_names + futile_merge_names / 2
    {
        return Some((0..sizes.len()).collect());
    }
    let tiers = sizes.iter().map(|size| size_tier(*size));
    (0..=tiers.max()?).find_map(|tier| {
        let tier_runs = (0..sizes.len()).filter(|run| size_tier(sizes[*run]) == tier);
        let tier_runs: Vec<_> = tier_runs.take(MERGE_FAN_IN).collect();
        (tier_runs.len() == MERGE_FAN_IN).then_some(tier_runs)
    })
}

/// Returns the size tier of a sorted run. Each tier holds runs eight times larger than the tier below.
fn size_tier(size: RunSize) -> u32 {
    let base_size = MAX_MEMTABLE_NAMES as u64 / 2;
    (size.names() / base_size).checked_ilog(MERGE_FAN_IN as u64).map_or(0, |tier| tier + 1)
}

/// Whether most tag entries in a merged run must be obsolete, judging by the run's size and the number of objects. Replacing an
/// object leaves its old tag entries behind. A merge cannot detect them, because only the object's header lists its current tags.
pub(super) fn has_stale_tags(size: RunSize, object_count: u64) -> bool {
    size.names() > 2 * MAX_NAMES_PER_OBJECT * object_count + TOLERATED_STALE_NAMES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: u64) -> RunSize {
        RunSize { keys, tags: 0 }
    }

    /// Stores `sets` full sets of keys, of which the newest `live` keys exist, and merges whenever the plan says so.
    /// Gives the most runs, the most keys in them, and the keys written by merges.
    fn simulate(sets: u64, live: u64) -> (usize, u64, u64) {
        let mut sizes = Vec::new();
        let mut written = 0;
        let mut most_runs = 0usize;
        let mut most_keys = 0u64;
        let set = MAX_MEMTABLE_NAMES as u64;
        for stored in 1..=sets {
            sizes.push(keys(set));
            let objects = live.min(stored * set);
            while let Some(merged) = next_merge(&sizes, objects, 0) {
                let all = merged.len() == sizes.len();
                let sum: u64 = merged.iter().map(|run| sizes[*run].keys).sum();
                // The worst case: only a merge of everything finds dead keys.
                let left = if all { sum.min(objects) } else { sum };
                written += left;
                sizes = (0..sizes.len())
                    .filter(|run| !merged.contains(run))
                    .map(|run| sizes[run])
                    .collect();
                sizes.push(keys(left));
            }
            most_runs = most_runs.max(sizes.len());
            most_keys = most_keys.max(sizes.iter().map(|size| size.keys).sum());
        }
        (most_runs, most_keys, written)
    }

    #[test]
    fn runs_stay_few_and_dead_keys_bounded() {
        let set = MAX_MEMTABLE_NAMES as u64;
        let (runs, stored, written) = simulate(2000, u64::MAX / 4);
        assert!(runs <= 7 * 4 && stored == 2000 * set && written <= 4 * stored, "{runs} {written}");
        let live = 1_000_000;
        let (runs, most_keys, written) = simulate(2000, live);
        assert!(
            runs <= 7 * 3 && most_keys <= 2 * live + TOLERATED_STALE_NAMES,
            "{runs} {most_keys}"
        );
        assert!(written <= 4 * 2000 * set, "{written}");
    }

    #[test]
    fn a_merge_that_dropped_nothing_is_not_repeated() {
        let runs = [keys(1 << 20)];
        assert_eq!(next_merge(&runs, 0, 0), Some(vec![0]));
        assert_eq!(next_merge(&runs, 0, 1 << 20), None);
    }

    #[test]
    fn small_runs_are_merged_among_themselves() {
        let mut sizes = vec![keys(10); 7];
        sizes.push(keys(60_000));
        assert_eq!(next_merge(&sizes, 60_070, 0), None);
        sizes.push(keys(3));
        assert_eq!(next_merge(&sizes, 60_073, 0), Some(vec![0, 1, 2, 3, 4, 5, 6, 8]));
    }
}
