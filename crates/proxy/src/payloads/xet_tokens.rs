//! [`ResumableTokens`]: the tokens whose downloads have been checksummed from the first byte. No I/O.
//!
//! Clients request a large file's byte ranges in several batches, and only the token links these requests. So only a covered token may
//! request a batch that starts in mid-file.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Maximum number of individually tracked tokens, so that the set fits into one call between members. Beyond this, the oldest token is
/// dropped and its download fails.
const MAX_TRACKED_TOKENS: usize = 512;
const RANDOM_BITS: u32 = 22;

/// Identifies a Xet token. The high bits hold its issue time in Unix milliseconds, and the low `RANDOM_BITS` bits are random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TokenId(u64);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResumableTokens {
    /// The set contains all tokens issued after this time, in Unix milliseconds.
    after_ms: Option<u64>,
    /// The tokens in the set in addition to those issued after `after_ms`. Each was added when its download started at the file's first
    /// byte.
    earlier: BTreeSet<TokenId>,
}

impl TokenId {
    pub(crate) fn new(issued_ms: u64, random: u32) -> Self {
        Self((issued_ms << RANDOM_BITS) | (u64::from(random) % (1 << RANDOM_BITS)))
    }
}

impl ResumableTokens {
    pub(crate) fn after(time_ms: u64) -> Self {
        Self { after_ms: Some(time_ms), earlier: BTreeSet::new() }
    }

    pub(crate) fn contains(&self, token: TokenId) -> bool {
        self.after_ms.is_some_and(|after_ms| (token.0 >> RANDOM_BITS) > after_ms)
            || self.earlier.contains(&token)
    }

    /// Adds a token, and returns whether it is new.
    pub(crate) fn insert(&mut self, token: TokenId) -> bool {
        let is_new = !self.contains(token) && self.earlier.insert(token);
        if self.earlier.len() > MAX_TRACKED_TOKENS {
            self.earlier.pop_first();
        }
        is_new
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.after_ms = self.after_ms.into_iter().chain(other.after_ms).min();
        for token in &other.earlier {
            self.insert(*token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_of_one_millisecond_do_not_cover_each_other() {
        let mut tokens = ResumableTokens::after(10);
        tokens.insert(TokenId::new(10, 1));
        let covered = [1, 2, u32::MAX].map(|random| tokens.contains(TokenId::new(10, random)));
        assert_eq!(covered, [true, false, false]);
    }
}
