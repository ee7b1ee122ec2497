//! [`SiteCapacity`]: checks that files fit into the node or cluster, and builds the error message if they do not.
use std::collections::HashMap;

use straightway_proxy::explain::{CacheSpace, CheckReport};
use straightway_proxy::{Reason, recommended_cache_size};

use crate::client::error::WarmError;
use crate::units::human_bytes;

/// The cache capacity of the node or cluster, as reported by the node during `warm`.
#[derive(Debug, Default)]
pub(super) struct SiteCapacity {
    caches: HashMap<Option<String>, CacheSpace>,
    /// The cache capacity in bytes of each live member. Empty while any member's capacity is unknown.
    capacities: Vec<u64>,
    /// The number of cluster members, or 0 for a standalone node.
    member_count: u64,
}

impl SiteCapacity {
    pub(super) fn update(&mut self, report: &CheckReport) {
        self.member_count = report.members;
        self.caches.extend(report.caches.iter().map(|cache| (cache.member.clone(), cache.clone())));
        if report.sizes.len() > self.capacities.len() {
            self.capacities.clone_from(&report.sizes);
        }
        // A standalone node or an older release reports no `sizes`. Derive them from the individual cache reports, once every member's
        // cache is known.
        if self.caches.len() > self.capacities.len()
            && self.caches.len() as u64 >= self.member_count
        {
            self.capacities = self.caches.values().map(|cache| cache.bytes).collect();
        }
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.caches.values().map(|cache| cache.kept_bytes).sum()
    }

    /// Fails if files totalling `bytes` do not fit alongside the content already kept. `kept_bytes` is the part of `bytes` that is already
    /// kept, and is not counted twice.
    pub(super) fn check_total_fits(&self, bytes: u64, kept_bytes: u64) -> Result<(), WarmError> {
        let capacity = self.total_capacity();
        let other_kept_bytes = self.kept_bytes().saturating_sub(kept_bytes);
        let needed_bytes = bytes.saturating_add(other_kept_bytes);
        if needed_bytes <= capacity {
            return Ok(());
        }
        let subject = if self.member_count > 1 { "cluster" } else { "cache" };
        let kept_note = (other_kept_bytes > 0)
            .then(|| format!(", of which {} are kept", human_bytes(other_kept_bytes)));
        Err(WarmError::NoSpace(format!(
            "the files take {}, but the {subject} has room for {}{}{}; {} would hold them",
            human_bytes(bytes),
            human_bytes(capacity),
            kept_note.unwrap_or_default(),
            self.absent_members_note(),
            self.suggest_size(needed_bytes),
        )))
    }

    /// Fails if a file of `len` bytes is too large to cache. `limit` is the route's maximum object size on the queried node.
    pub(super) fn check_file_fits(
        &self,
        path: &str,
        len: u64,
        limit: u64,
    ) -> Result<(), WarmError> {
        let capacity = self.total_capacity();
        let has_max_object = self.caches.get(&None).is_some_and(|cache| limit < cache.bytes);
        // If no maximum object size is configured, the limit is the total capacity, because a file's slices can be spread over all members.
        let limit = if has_max_object { limit } else { capacity };
        if len <= limit {
            return Ok(());
        }
        let subject = if self.member_count > 1 && !has_max_object { "cluster" } else { "node" };
        // Suggest a size at which one member could hold the whole file, because not every file can be split across members.
        let size_flag = self.suggest_size_of_each(len);
        let advice = match (has_max_object, len > capacity) {
            (true, true) => {
                format!("{size_flag} and a larger --max-object, or max_object of its route,")
            }
            (true, false) => "a larger --max-object, or max_object of its route,".to_owned(),
            (false, _) => size_flag,
        };
        let absence_note = if has_max_object { String::new() } else { self.absent_members_note() };
        let len = human_bytes(len);
        let limit = human_bytes(limit);
        let reason = format!(
            "has {len}, but the {subject} stores files of up to {limit}{absence_note}; {advice} would hold it"
        );
        Err(WarmError::unusable(path, reason))
    }

    /// Explains why a downloaded file of `len` bytes is not in the cache, with advice. `total_bytes` is the total size of all files being
    /// warmed, and `is_for_keep` says whether `--keep` was given.
    pub(super) fn explain_missing(
        &self,
        reason: Option<Reason>,
        len: u64,
        total_bytes: u64,
        is_for_keep: bool,
    ) -> String {
        match reason {
            None => format!(
                "it was evicted or purged, or the disk failed (see the node's log); {} would leave more room{}",
                self.suggest_size(total_bytes.saturating_add(self.kept_bytes())),
                if is_for_keep { "" } else { ", and --keep prevents eviction" },
            ),
            Some(Reason::TooLarge) if self.member_count > 1 => {
                let fits_some_members = self.capacities.iter().any(|size| *size < len)
                    && len <= self.largest_capacity();
                let keep_hint = if fits_some_members && !is_for_keep {
                    ", and --keep chooses a voter with room"
                } else {
                    ""
                };
                format!(
                    "it is too large for the member that owns it; at least {} would hold it, unless --max-object is set{keep_hint}",
                    self.suggest_size_of_each(len.saturating_mul(2)),
                )
            }
            // The size checks passed, so the origin did not state the file's length. A file of unknown length may take only a quarter of
            // the cache.
            Some(Reason::TooLarge) => format!(
                "it is too large; --size {} would hold it, unless --max-object is set",
                recommended_cache_size(len.saturating_mul(2).max(self.largest_capacity())),
            ),
            Some(reason) => format!("{}; straightway explain says more", reason.name()),
        }
    }

    /// The total cache capacity of the live members. Returns `u64::MAX` while any capacity is unknown, so that files that might fit are not
    /// rejected.
    fn total_capacity(&self) -> u64 {
        if self.capacities.is_empty() {
            return u64::MAX;
        }
        self.capacities.iter().copied().fold(0, u64::saturating_add)
    }

    fn largest_capacity(&self) -> u64 {
        let cache_sizes = self.caches.values().map(|cache| cache.bytes);
        cache_sizes.chain(self.capacities.iter().copied()).max().unwrap_or_default()
    }

    /// Formats a note about unavailable members, to append to an error message about cluster capacity.
    fn absent_members_note(&self) -> String {
        let live_members = self.capacities.len() as u64;
        if live_members == 0 || live_members >= self.member_count {
            return String::new();
        }
        format!(" while only {live_members} of its {} members answer", self.member_count)
    }

    /// Suggests a `--size` flag with which the caches together could hold `bytes`. The suggestion always exceeds the current size.
    fn suggest_size(&self, bytes: u64) -> String {
        let live_members = if self.capacities.is_empty() {
            self.member_count
        } else {
            self.capacities.len() as u64
        };
        self.suggest_size_of_each(bytes.div_ceil(live_members.max(1)).max(self.largest_capacity()))
    }

    /// Suggests a `--size` flag with which each cache could hold `bytes`.
    fn suggest_size_of_each(&self, bytes: u64) -> String {
        let size = recommended_cache_size(bytes);
        format!("--size {size}{}", if self.member_count > 1 { " on each member" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Three members, of which the asked one has room for 1 GiB. Only the first report has sizes.
    fn rooms(sizes: &[u64]) -> SiteCapacity {
        let mut rooms = SiteCapacity::default();
        for sizes in [sizes.to_vec(), Vec::new()] {
            let caches = vec![CacheSpace { bytes: GIB, ..CacheSpace::default() }];
            rooms.update(&CheckReport { caches, sizes, members: 3, ..CheckReport::default() });
        }
        rooms
    }

    #[test]
    fn the_sizes_of_all_members_decide_what_fits() {
        let rooms = rooms(&[20 * GIB, GIB, GIB]);
        rooms.check_total_fits(22 * GIB, 0).unwrap();
        rooms.check_file_fits("/a", 22 * GIB, GIB).unwrap();
        rooms.check_total_fits(23 * GIB, 0).unwrap_err();
        assert_eq!(
            rooms.check_file_fits("/a", 23 * GIB, GIB).unwrap_err().to_string(),
            "/a has 23.0 GiB, but the cluster stores files of up to 22.0 GiB; --size 46GiB on each member would hold it"
        );
        let by_setting = rooms.check_file_fits("/a", 4 * GIB, GIB / 2).unwrap_err().to_string();
        assert!(by_setting.contains("512 MiB; a larger --max-object"), "{by_setting}");
    }

    #[test]
    fn only_a_setting_refuses_a_file_while_the_size_of_a_member_is_unknown() {
        let rooms = rooms(&[]);
        rooms.check_total_fits(99 * GIB, 0).unwrap();
        rooms.check_file_fits("/a", 99 * GIB, GIB).unwrap();
        rooms.check_file_fits("/a", GIB, GIB / 2).unwrap_err();
    }

    #[test]
    fn a_member_that_is_down_has_no_room() {
        let rooms = rooms(&[GIB, GIB]);
        rooms.check_total_fits(2 * GIB, 0).unwrap();
        for refused in
            [rooms.check_total_fits(3 * GIB, 0), rooms.check_file_fits("/a", 3 * GIB, GIB)]
        {
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("2.00 GiB while only 2 of its 3 members answer;"), "{why}");
        }
    }

    #[test]
    fn a_keep_is_advised_if_it_would_choose_a_larger_owner() {
        let rooms = rooms(&[20 * GIB, GIB, GIB]);
        for (gib, is_for_keep, is_advised) in
            [(4, false, true), (4, true, false), (21, false, false)]
        {
            let why = rooms.explain_missing(Some(Reason::TooLarge), gib * GIB, 0, is_for_keep);
            assert_eq!(why.contains("--keep"), is_advised, "{why}");
        }
    }
}
