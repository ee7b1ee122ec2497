//! [`CoveredTokens`]: the tokens whose downloads a ledger has seen from their start. No I/O.
//!
//! Clients ask for the terms of a large file in several lists, and send only their token with each. So only these tokens get a list that
//! does not begin at the first byte. A token is known by its time of issue, in milliseconds since the Unix epoch.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// They have to fit into a call between members. The oldest is dropped, which ends its download.
const MAX_EARLIER: usize = 512;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CoveredTokens {
    /// All later tokens are covered.
    after_ms: Option<u64>,
    /// The other tokens that have asked for the first byte.
    earlier: BTreeSet<u64>,
}

impl CoveredTokens {
    pub(super) fn after(time_ms: u64) -> Self {
        Self { after_ms: Some(time_ms), earlier: BTreeSet::new() }
    }

    pub(super) fn contains(&self, issued_ms: u64) -> bool {
        self.after_ms.is_some_and(|after_ms| issued_ms > after_ms)
            || self.earlier.contains(&issued_ms)
    }

    /// Returns whether the token is new.
    pub(super) fn insert(&mut self, issued_ms: u64) -> bool {
        let is_new = !self.contains(issued_ms) && self.earlier.insert(issued_ms);
        if self.earlier.len() > MAX_EARLIER {
            self.earlier.pop_first();
        }
        is_new
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.after_ms = self.after_ms.into_iter().chain(other.after_ms).min();
        for issued_ms in &other.earlier {
            self.insert(*issued_ms);
        }
    }
}
