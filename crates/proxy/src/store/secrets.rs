//! The secrets with which mirrors hash logins into keys, and seal the tickets of Xet.
//!
//! A node has that of its cache. The members of a cluster tell each other theirs, so that a replica is found under the key that it came
//! with. All make new keys with the oldest one.
use std::path::PathBuf;
use std::sync::Arc;

use super::key_secret::KeySecret;
use super::replace::replace_file;
use super::responses::ResponseStore;
use crate::clock::now_ms;

/// Maximum number of shared secrets. Only a node that brings responses into a cluster adds one.
const MAX_SECRETS: usize = 64;

impl ResponseStore {
    /// Uses the shared secrets in the file at `path`, and records further ones there.
    #[must_use]
    pub async fn with_secrets(self, path: PathBuf) -> Self {
        let stored = tokio::fs::read(&path).await.unwrap_or_default();
        self.add_secrets(serde_json::from_slice(&stored).unwrap_or_default()).await;
        *self.secrets.file.lock().await = Some(path);
        self
    }

    /// The secrets that the cluster shares, the oldest first. Empty if the cache has never been in a cluster.
    pub fn shared_secrets(&self) -> Vec<KeySecret> {
        self.secrets.all.load().to_vec()
    }

    /// Adds the secret of this cache to the shared ones.
    pub async fn share_own_secret(&self) {
        let known = self.shared_secrets();
        let bytes = self.cache.secret();
        if known.iter().all(|secret| secret.bytes != bytes) {
            let since_ms =
                known.last().map_or(0, |secret| secret.since_ms.saturating_add(1)).max(now_ms());
            self.add_secrets(vec![KeySecret { since_ms, bytes }]).await;
        }
    }

    /// Adds the secrets that another member or a keep knows.
    pub async fn add_secrets(&self, mut all: Vec<KeySecret>) {
        let file = self.secrets.file.lock().await;
        let known = self.shared_secrets();
        all.extend(&known);
        all.sort_unstable();
        all.dedup();
        all.truncate(MAX_SECRETS);
        if all == known {
            return;
        }
        let text = serde_json::to_vec(&all).unwrap_or_default();
        self.secrets.all.store(Arc::new(all));
        if let Some(path) = file.clone()
            && let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || replace_file(&path, &text)).await
        {
            tracing::warn!(%error, "the secrets of the cluster's keys are not recorded; check --data-dir");
        }
    }

    /// The oldest shared secret, unless this member has brought responses with its own into the cluster.
    pub(crate) fn original_secret(&self) -> [u8; 16] {
        let local = self.cache.secret();
        let all = self.secrets.all.load();
        all.iter()
            .find(|secret| secret.bytes == local)
            .or(all.first())
            .map_or(local, |secret| secret.bytes)
    }

    /// All secrets with which stored keys may have been made, the oldest shared one first.
    pub(crate) fn all_secrets(&self) -> Vec<[u8; 16]> {
        let mut all: Vec<_> = self.secrets.all.load().iter().map(|secret| secret.bytes).collect();
        all.extend(Some(self.cache.secret()).filter(|secret| !all.contains(secret)));
        all
    }

    /// The key that `make` gives for the first secret with which it is stored, or else for the oldest.
    pub(crate) fn hashed_key(&self, make: impl Fn([u8; 16]) -> String) -> String {
        let Some(usual) = self.secrets.all.load().first().map(|secret| make(secret.bytes)) else {
            return make(self.cache.secret());
        };
        if self.may_hold(&usual) {
            return usual;
        }
        self.all_secrets()
            .into_iter()
            .skip(1)
            .map(make)
            .find(|key| self.may_hold(key))
            .unwrap_or(usual)
    }
}
