//! Soft purge rules. A rule marks matching responses as stale if they were requested before its timestamp.
//!
//! Rules never expire, because a stored response may be of any age. To bound memory, the oldest rules are merged into a catch-all rule.
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use serde::{Deserialize, Serialize};
use straightway_cache::Purge;

/// Maximum number of rules for pointers, and separately of other rules.
const MAX_RULES: usize = 1024;
/// Maximum total length of the keys, prefixes and tags in each of these two groups.
const MAX_BYTES: usize = 256 * 1024;
/// How far in the future a soft purge's timestamp may be. A later timestamp comes from a wrong clock and is reset, because it would keep
/// the matching responses stale until that time.
const MAX_FUTURE_MS: u64 = 3_600_000;
/// Marks soft purge rules that apply only to a mirror's *pointers*: mutable resources such as tags. No real cache key starts with this
/// prefix.
pub(super) const POINTER_RULE_PREFIX: &str = "http://#";

/// The time of the last soft purge of each key, prefix and tag, in milliseconds since the Unix epoch. 0 stands for none.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SoftPurgeRules {
    all: u64,
    keys: BTreeMap<String, u64>,
    prefixes: BTreeMap<String, u64>,
    tags: BTreeMap<String, u64>,
}

impl SoftPurgeRules {
    pub(super) fn add(&mut self, purge: &Purge, now_ms: u64) {
        self.correct_clock(now_ms);
        let purged_ms = match purge {
            Purge::Key(key) => self.keys.entry(key.clone()).or_default(),
            Purge::Prefix(prefix) => self.prefixes.entry(prefix.clone()).or_default(),
            Purge::Tag(tag) => self.tags.entry(tag.clone()).or_default(),
            _ => &mut self.all,
        };
        *purged_ms = now_ms.max(*purged_ms);
        self.merge_oldest();
    }

    /// Merges in the rules of `other`. For a key, prefix or tag present in both, the later time wins.
    pub(super) fn merge(&mut self, other: Self) {
        self.all = self.all.max(other.all);
        let rules = [&mut self.keys, &mut self.prefixes, &mut self.tags];
        for (rules, other) in rules.into_iter().zip([other.keys, other.prefixes, other.tags]) {
            for (text, purged_ms) in other {
                let existing_ms = rules.entry(text).or_default();
                *existing_ms = purged_ms.max(*existing_ms);
            }
        }
        self.merge_oldest();
    }

    /// Removes the oldest rules of each group until the rest fit `MAX_RULES` and `MAX_BYTES`. No purge is lost, because a broader catch-all
    /// rule takes over each removed rule's timestamp. Each group has its own, so that its purges do not widen those of the other.
    fn merge_oldest(&mut self) {
        loop {
            let catch_all_ms = self.all;
            for rules in [&mut self.keys, &mut self.prefixes, &mut self.tags] {
                rules.retain(|_, purged_ms| *purged_ms > catch_all_ms);
            }
            let others = self.prefixes.iter().filter(|(text, _)| !is_for_pointers(text));
            let others = self.keys.iter().chain(&self.tags).chain(others);
            let Some((_, purged_ms)) = oldest_if_too_many(others) else { break };
            self.all = purged_ms;
        }
        while let Some((text, purged_ms)) =
            oldest_if_too_many(self.prefixes.iter().filter(|(text, _)| is_for_pointers(text)))
        {
            self.prefixes.remove(&text);
            let all_pointers_ms = self.prefixes.entry(POINTER_RULE_PREFIX.to_owned()).or_default();
            *all_pointers_ms = purged_ms.max(*all_pointers_ms);
        }
    }

    /// Resets timestamps that are more than [`MAX_FUTURE_MS`] in the future to `now_ms`, because they come from a wrong clock.
    pub(super) fn correct_clock(&mut self, now_ms: u64) {
        let rules = [&mut self.keys, &mut self.prefixes, &mut self.tags];
        for purged_ms in rules.into_iter().flat_map(BTreeMap::values_mut).chain([&mut self.all]) {
            if purged_ms.saturating_sub(now_ms) > MAX_FUTURE_MS {
                *purged_ms = now_ms;
            }
        }
    }

    /// The time of the latest soft purge in Unix milliseconds, or 0 if there is none.
    pub(super) fn newest(&self) -> u64 {
        self.all_rules().map(|(_, time)| *time).fold(self.all, u64::max)
    }

    /// Returns the time of the latest soft purge that applies to a response with this key and these tags, or 0 if there is none.
    pub(super) fn newest_for<'a, T: Iterator<Item = &'a str>>(
        &self,
        key: &str,
        tags: impl FnOnce() -> T,
    ) -> u64 {
        let tags = (!self.tags.is_empty()).then(tags).into_iter().flatten();
        let exact_matches = tags.filter_map(|tag| self.tags.get(tag)).chain(self.keys.get(key));
        exact_matches.copied().fold(self.all.max(self.newest_by_prefix(key)), u64::max)
    }

    pub(super) fn newest_by_prefix(&self, key: &str) -> u64 {
        let mut newest_ms = 0;
        let mut upper_bound = Included(key);
        while let Some((prefix, purged_ms)) =
            self.prefixes.range::<str, _>((Unbounded, upper_bound)).next_back()
        {
            let common_len = prefix.bytes().zip(key.bytes()).take_while(|(a, b)| a == b).count();
            // Continue the search backwards. Any remaining rule that is a prefix of `key` must also be a prefix of the text that `key`
            // shares with this rule.
            upper_bound = if common_len == prefix.len() {
                newest_ms = newest_ms.max(*purged_ms);
                Excluded(prefix.as_str())
            } else {
                Included(&key[..key.floor_char_boundary(common_len)])
            };
        }
        newest_ms
    }

    fn all_rules(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.keys.iter().chain(&self.prefixes).chain(&self.tags)
    }
}

fn is_for_pointers(prefix: &str) -> bool {
    prefix.starts_with(POINTER_RULE_PREFIX)
}

/// Returns the oldest rule of a group that exceeds a limit. The catch-all rule for pointers is passed over.
fn oldest_if_too_many<'a>(
    group: impl Iterator<Item = (&'a String, &'a u64)> + Clone,
) -> Option<(String, u64)> {
    let bytes: usize = group.clone().map(|(text, _)| text.len()).sum();
    if group.clone().count() <= MAX_RULES && bytes <= MAX_BYTES {
        return None;
    }
    let narrow_rules = group.filter(|(text, _)| *text != POINTER_RULE_PREFIX);
    let (text, purged_ms) = narrow_rules.min_by_key(|(_, purged_ms)| **purged_ms)?;
    Some((text.clone(), *purged_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn newest(rules: &SoftPurgeRules, key: &str, tag: &str) -> u64 {
        rules.newest_for(key, || [tag].into_iter())
    }

    #[test]
    fn rules_for_pointers_are_folded_into_one_that_covers_nothing_else() {
        let mut rules = SoftPurgeRules::default();
        for time in 1..=MAX_RULES as u64 + 2 {
            rules.add(&Purge::Prefix(format!("{POINTER_RULE_PREFIX}{time}/")), time);
        }
        assert_eq!(
            (rules.newest_by_prefix(&format!("{POINTER_RULE_PREFIX}1/")), rules.all),
            (3, 0)
        );
    }

    #[test]
    fn rules_for_pointers_and_other_rules_do_not_widen_each_other() {
        let pointers = |name: u64| format!("{POINTER_RULE_PREFIX}{name}/");
        let mut rules = SoftPurgeRules::default();
        let full = MAX_RULES as u64;
        for time in 1..=full {
            rules.add(&Purge::Key(time.to_string()), time);
        }
        for time in full + 1..=2 * full {
            rules.add(&Purge::Prefix(pointers(time)), time);
        }
        assert_eq!((rules.newest_by_prefix(&pointers(0)), rules.all), (0, 0));
        rules.add(&Purge::Tag("t".into()), 3 * full);
        assert_eq!((rules.newest_by_prefix(&pointers(0)), rules.all), (0, 1));
    }

    #[test]
    fn the_newest_rule_that_covers_a_response_counts() {
        let mut rules = SoftPurgeRules::default();
        let prefixes = ["a/b", "a", "a/bc", "a/a", "ä", "a/ä"];
        for (time, prefix) in (1..).zip(prefixes) {
            rules.add(&Purge::Prefix(prefix.into()), time);
        }
        rules.add(&Purge::Key("k".into()), 7);
        rules.add(&Purge::Tag("t".into()), 8);
        let keys = ["a/b", "a/bcd", "a/bd", "a/ö", "a/ä", "ö", "k", "k2", ""];
        assert_eq!(keys.map(|key| newest(&rules, key, "u")), [2, 3, 2, 2, 6, 0, 7, 0, 0]);
        assert_eq!((newest(&rules, "k", "t"), rules.newest()), (8, 8));
        rules.add(&Purge::All, 9);
        assert_eq!((newest(&rules, "", ""), rules.all_rules().count()), (9, 0));
    }

    #[test]
    fn the_oldest_rules_are_folded_and_none_is_lost() {
        for (len, kept) in [(8, MAX_RULES), (2048, MAX_BYTES / 2048)] {
            let mut rules = SoftPurgeRules::default();
            let last = kept as u64 + 5;
            let key = |time: u64| format!("{time:0len$}");
            for time in 1..=last {
                rules.add(&Purge::Key(key(time)), time);
            }
            assert_eq!((rules.all_rules().count(), newest(&rules, "other", "")), (kept, 5));
            assert!((1..=last).all(|time| newest(&rules, &key(time), "") >= time));
        }
    }

    #[test]
    fn a_rule_from_a_wrong_clock_does_not_last() {
        let mut rules = SoftPurgeRules::default();
        rules.add(&Purge::Key("k".into()), u64::MAX);
        rules.add(&Purge::Tag("t".into()), 10);
        assert_eq!((newest(&rules, "k", ""), rules.newest()), (10, 10));
    }
}
