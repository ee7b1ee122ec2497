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
            Box::pin(
                self.revoke(Revocation {
                    prefixes: vec![key.to_owned()],
                    ends: vec![key.to_owned()],
                }),
            )
            .await;
        }
        Box::pin(self.bodies.store.remove(key)).await;
    }

    /// Only a member that finds a key purges it, so an unknown login adds nothing to the log.
    pub(crate) async fn revoke(&self, keys: Revocation) {
        self.revoke_here(&keys).await;
        if let Some(members) =
            self.bodies.origins.members.as_ref().filter(|_| self.bodies.store.has_keeps())
        {
            members.tell_holders(ProxyCall::Revoke(serde_json::json!(keys))).await;
        }
    }

    pub(crate) async fn revoke_here(&self, Revocation { prefixes, ends }: &Revocation) {
        let store = &self.bodies.store;
        for prefix in prefixes {
            let mut keys = store.sorted_keys(prefix, MAX_KEYS).await;
            keys.retain(|key| {
                ends.iter().any(|end| key.ends_with(end))
                    && store.is_kept_anywhere(key)
                    && store.may_hold(key)
            });
            let purge = |key: String| async move {
                store.remove(&key).await;
                if let Some(members) = &self.bodies.origins.members {
                    members.remove(PurgeScope::Key, &key).await;
                }
            };
            stream::iter(keys).for_each_concurrent(AT_ONCE, purge).await;
        }
    }
}
