//! An index of purge rules, for matching an object without checking each rule.
use std::collections::{BTreeSet, HashMap};

use crate::format::rule::{PurgeRule, RuleScope};

/// A lookup table from each purged prefix and tag to the sequence number (generation) of its latest purge.
#[derive(Debug, Default)]
pub(super) struct ScopeIndex<'a> {
    prefixes: HashMap<&'a str, u64>,
    prefix_lens: BTreeSet<usize>,
    tags: HashMap<&'a str, u64>,
}

impl<'a> ScopeIndex<'a> {
    pub(super) fn from_rules(rules: impl Iterator<Item = &'a PurgeRule>) -> Self {
        let mut scopes = Self::default();
        for rule in rules {
            let latest_generation = match &rule.scope {
                RuleScope::Prefix(prefix) => {
                    scopes.prefix_lens.insert(prefix.len());
                    scopes.prefixes.entry(prefix).or_default()
                }
                RuleScope::Tag(tag) => scopes.tags.entry(tag).or_default(),
            };
            *latest_generation = rule.generation.max(*latest_generation);
        }
        scopes
    }

    /// Whether an object is purged: its key or one of its tags matches a rule that is newer than the object. `generation` is the value that
    /// the purge counter had when the object's write began.
    pub(super) fn covers(&self, generation: u64, key: &str, tags: &[&str]) -> bool {
        let prefixes = self.prefix_lens.range(..=key.len()).filter_map(|len| key.get(..*len));
        let by_prefix = prefixes.filter_map(|prefix| self.prefixes.get(prefix));
        let by_tag = tags.iter().filter_map(|tag| self.tags.get(tag));
        by_prefix.chain(by_tag).any(|purge_generation| generation < *purge_generation)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn scopes_cover_what_one_of_their_rules_covers(
            rules in vec((0..6_u64, any::<bool>(), "[aé]{0,3}"), 0..6),
            (generation, key, tags) in (0..6_u64, "[aé]{1,4}", vec("[aé]{1,3}", 0..3)),
        ) {
            let rule = |(generation, is_tag, text): (u64, bool, String)| {
                let scope = if is_tag { RuleScope::Tag } else { RuleScope::Prefix };
                PurgeRule { generation, scope: scope(text.into()) }
            };
            let rules: Vec<PurgeRule> = rules.into_iter().map(rule).collect();
            let tags: Vec<&str> = tags.iter().map(String::as_str).collect();
            let expected = rules.iter().any(|rule| rule.covers(generation, &key, tags.iter()));
            prop_assert_eq!(ScopeIndex::from_rules(rules.iter()).covers(generation, &key, &tags), expected);
        }
    }
}
