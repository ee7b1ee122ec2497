//! [`KeySecret`]: a secret with which mirrors hash client credentials into cache keys.
use std::path::PathBuf;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

/// A cluster-wide secret with which mirrors hash client credentials into cache keys. Secrets sort oldest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeySecret {
    pub(super) since_ms: u64,
    pub(super) bytes: [u8; 16],
}

impl std::fmt::Debug for KeySecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeySecret").finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
pub(super) struct SharedSecrets {
    /// The shared secrets, the oldest first.
    pub(super) all: ArcSwap<Vec<KeySecret>>,
    /// The path of the file in which the secrets are saved, if any. The mutex is held while the secrets are changed.
    pub(super) file: Mutex<Option<PathBuf>>,
}
