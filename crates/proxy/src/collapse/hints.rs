//! What recent responses have shown about a URL, so that later requests do not try in vain.
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a hint holds.
const LIFETIME: Duration = Duration::from_mins(2);
/// Hints that are remembered. All are forgotten when there are more.
const MAX_HINTS: usize = 64 * 1024;

/// A fact about the responses with one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Hint {
    /// The response to a request with or without credentials was not stored, so such requests do not wait for each other.
    HitForPass { with_credentials: bool },
    /// Ranges go to the origin as the client sent them.
    KeepRange,
    /// The origin fails on the conditions that revalidate a response.
    NoConditions,
    /// A body did not have its digest, so a client may hold wrong first bytes.
    WrongDigest,
}

/// The hints, by a keyed hash. A collision costs an origin some requests, and changes no response.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    hasher: RandomState,
    noted: Mutex<HashMap<u64, Instant>>,
}

impl Hints {
    pub(crate) fn note(&self, key: &str, hint: Hint) {
        let mut noted = self.noted.lock();
        if noted.len() >= MAX_HINTS {
            noted.clear();
        }
        noted.insert(self.hasher.hash_one((key, hint)), Instant::now());
    }

    pub(crate) fn has(&self, key: &str, hint: Hint) -> bool {
        let noted = self.noted.lock();
        !noted.is_empty()
            && noted
                .get(&self.hasher.hash_one((key, hint)))
                .is_some_and(|since| since.elapsed() < LIFETIME)
    }

    pub(crate) fn forget(&self, key: &str, hint: Hint) {
        let mut noted = self.noted.lock();
        if !noted.is_empty() {
            noted.remove(&self.hasher.hash_one((key, hint)));
        }
    }
}
