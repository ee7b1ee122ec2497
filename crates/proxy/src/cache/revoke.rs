//! Ends the access of a login. Its kept responses go on all members, or their replicas would restore it.
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::service::HttpCache;
use crate::origin::membership::{ProxyCall, PurgeScope};

/// Most keys that are looked at below one prefix.
const MAX_KEYS: usize = 16 * 1024;
/// Keys that are purged at a time.
const AT_ONCE: usize = 32;

/// The kept keys with one of these beginnings and one of these ends.
#[derive(Serialize, Deserialize)]
pub(crate) struct Revocation {
    pub(crate) prefixes: Vec<String>,
    pub(crate) ends: Vec<String>,
}

impl HttpCache {
    /// Removes the stored responses with a key, which the origin no longer sends. `ends_login`: a login has lost its access.
    pub(crate) async fn invalidate_stale(&self, key: &str, ends_login: bool) {
        if ends_login && self.bodies.store.is_kept_anywhere(key) {
            let keys = Revocation { prefixes: vec![key.to_owned()], ends: vec![key.to_owned()] };
            Box::pin(self.revoke(keys)).await;
        }
        Box::pin(self.bodies.store.remove(key)).await;
    }

    /// An unknown login adds nothing to the log, unless a member is away that may have its keys.
    pub(crate) async fn revoke(&self, keys: Revocation) {
        let has_found = self.revoke_here(&keys).await;
        let Some(members) =
            self.bodies.origins.members.as_ref().filter(|_| self.bodies.store.has_keeps())
        else {
            return;
        };
        members.tell_holders(ProxyCall::Revoke(serde_json::json!(keys))).await;
        if !has_found && members.lacks_member() {
            members.revoke(&keys.prefixes, &keys.ends).await;
        }
    }

    /// Returns whether this node had any of the keys.
    pub(crate) async fn revoke_here(&self, Revocation { prefixes, ends }: &Revocation) -> bool {
        let store = &self.bodies.store;
        let mut keys = Vec::new();
        for prefix in prefixes {
            keys.extend(store.sorted_keys(prefix, MAX_KEYS).await);
        }
        keys.retain(|key| {
            ends.iter().any(|end| key.ends_with(end))
                && store.is_kept_anywhere(key)
                && store.may_hold(key)
        });
        if keys.is_empty() {
            return false;
        }
        let remove = |key: String| async move { _ = store.remove(&key).await };
        stream::iter(keys.clone()).for_each_concurrent(AT_ONCE, remove).await;
        if let Some(members) = &self.bodies.origins.members
            && !members.revoke(prefixes, ends).await
        {
            let purge = |key: String| async move { members.remove(PurgeScope::Key, &key).await };
            stream::iter(keys).for_each_concurrent(AT_ONCE, purge).await;
        }
        true
    }
}
