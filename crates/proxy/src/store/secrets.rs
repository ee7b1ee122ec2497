//! The secrets with which mirrors hash credentials into cache keys, and encrypt the tokens for Xet downloads.
//!
//! A single node uses its cache's secret. Cluster members exchange their secrets, so that a replica is found under its original key. All
//! members create new keys with the oldest secret.
use std::path::PathBuf;
use std::sync::Arc;

use super::key_secret::KeySecret;
use super::replace::{read_json_or_default, replace_file};
use super::responses::ResponseStore;
use crate::clock::now_ms;

/// Maximum number of secrets in a cluster's shared list. The secrets are used to hash credentials into cache keys. The list stays short,
/// because a joining node adds its own secret only if it already has cached responses.
const MAX_SECRETS: usize = 64;

impl ResponseStore {
    /// Loads the cluster's [`KeySecret`]s from `path`, and saves later additions there.
    #[must_use]
    pub async fn with_secrets(self, path: PathBuf) -> Self {
        let consequence = "responses that were stored with credentials may be misses";
        self.add_secrets(read_json_or_default(&path, consequence).await).await;
        *self.secrets.file.lock().await = Some(path);
        self
    }

    /// Returns the secrets that the cluster uses to hash credentials into cache keys, oldest first. Empty if the cache has never been in a
    /// cluster.
    pub fn shared_secrets(&self) -> Vec<KeySecret> {
        self.secrets.all.load().to_vec()
    }

    /// Adds this cache's secret to the cluster's shared list, if it is missing there. The secret is used to hash credentials into cache
    /// keys.
    pub async fn share_own_secret(&self) {
        let secrets = self.shared_secrets();
        let bytes = self.cache.secret();
        if secrets.iter().all(|secret| secret.bytes != bytes) {
            let since_ms =
                secrets.last().map_or(0, |secret| secret.since_ms.saturating_add(1)).max(now_ms());
            self.add_secrets(vec![KeySecret { since_ms, bytes }]).await;
        }
    }

    /// Merges `secrets` into the cluster's shared list of key-hashing secrets, and saves the list if it changed.
    pub async fn add_secrets(&self, mut secrets: Vec<KeySecret>) {
        let path_guard = self.secrets.file.lock().await;
        let existing = self.shared_secrets();
        secrets.extend(&existing);
        secrets.sort_unstable();
        secrets.dedup();
        secrets.truncate(MAX_SECRETS);
        if secrets == existing {
            return;
        }
        let text = serde_json::to_vec(&secrets).unwrap_or_default();
        self.secrets.all.store(Arc::new(secrets));
        if let Some(path) = path_guard.clone()
            && let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || replace_file(&path, &text)).await
        {
            tracing::warn!(%error, "the secrets of the cluster's keys are not recorded; check --data-dir");
        }
    }

    /// Selects one secret for hashing credentials. This is normally the cache's own secret. If the cluster's shared list contains only
    /// other secrets, returns the oldest of those.
    pub(crate) fn original_secret(&self) -> [u8; 16] {
        let local_secret = self.cache.secret();
        let shared_secrets = self.secrets.all.load();
        shared_secrets
            .iter()
            .find(|secret| secret.bytes == local_secret)
            .or(shared_secrets.first())
            .map_or(local_secret, |secret| secret.bytes)
    }

    /// Returns every secret that may have been used to hash credentials into cache keys: the cluster's secrets, oldest first, and this
    /// cache's own.
    pub(crate) fn all_secrets(&self) -> Vec<[u8; 16]> {
        let mut secrets: Vec<_> =
            self.secrets.all.load().iter().map(|secret| secret.bytes).collect();
        secrets.extend(Some(self.cache.secret()).filter(|secret| !secrets.contains(secret)));
        secrets
    }

    /// Builds a cache key that contains hashed credentials. A cluster may have several hashing secrets, and `build_key` builds the key for
    /// one of them. Tries each secret, and returns the first key that appears to be cached. If none does, returns the key for the oldest
    /// secret.
    pub(crate) fn hashed_key(&self, build_key: impl Fn([u8; 16]) -> String) -> String {
        let Some(default_key) =
            self.secrets.all.load().first().map(|secret| build_key(secret.bytes))
        else {
            return build_key(self.cache.secret());
        };
        if self.may_contain(&default_key) {
            return default_key;
        }
        self.all_secrets()
            .into_iter()
            .skip(1)
            .map(build_key)
            .find(|key| self.may_contain(key))
            .unwrap_or(default_key)
    }
}
