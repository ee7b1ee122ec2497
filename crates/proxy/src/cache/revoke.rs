//! Revokes a user's access by removing their responses from all members and disks. Otherwise those responses would be served again in an
//! origin outage.
use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};

use super::service::HttpCache;
use crate::origin::membership::{ProxyCall, PurgeScope};
use crate::origin::peers::Peers;
use crate::records::Revocation;

/// The keys under a prefix are read in pages of this length.
const PAGE_KEYS: usize = 1024;
/// Maximum number of keys purged concurrently.
const MAX_CONCURRENT_PURGES: usize = 32;
/// Up to this number of prefixes, a revocation also takes the capitalizations of other logins, for the sake of absent members and disks.
const MAX_UNMATCHED_PREFIXES: usize = 16;
/// Minimum interval before the same access revocation is recorded durably again. Applies only to revocations that match no response on this
/// node. Those are recorded because an offline member or disk may have matching responses.
const UNMATCHED_REVOKE_INTERVAL: Duration = Duration::from_mins(1);

impl HttpCache {
    /// Removes the responses under `key` because the origin no longer serves them. Set `revokes_access` if the cause is that a user lost
    /// access. If the key is protected from eviction, `revokes_access` also removes its responses from the other members.
    pub(crate) async fn invalidate_stale(&self, key: &str, revokes_access: bool) {
        if revokes_access && self.store.is_kept_anywhere(key) {
            let revocation = Revocation {
                prefixes: vec![key.to_owned()],
                ends: vec![key.to_owned()],
                hub_root: None,
            };
            Box::pin(self.revoke(revocation)).await;
        }
        Box::pin(self.store.remove(key)).await;
    }

    /// Revokes a user's access by removing their cached responses on all members. An offline member or disk may also have such responses.
    /// If one is offline, the revocation is recorded durably even when no key on this node matches.
    pub(crate) async fn revoke(&self, revocation: Revocation) {
        let revocation = self.with_stored_capitalizations(revocation).await;
        let has_matches = self.remove_revoked(&revocation).await;
        let members = self.members();
        if let Some(members) = members {
            members.notify_holders(ProxyCall::Revoke(revocation.clone())).await;
        }
        let has_offline_cache = members.is_some_and(Peers::has_unreachable_member)
            || self.store.may_have_offline_disk();
        let is_recorded = || {
            self.unmatched_revocations
                .get(&revocation)
                .is_some_and(|((), age)| age < UNMATCHED_REVOKE_INTERVAL)
        };
        if !has_matches
            && has_offline_cache
            && !is_recorded()
            && self.record_revocation(&revocation).await
        {
            self.unmatched_revocations.insert(&revocation, ());
        }
    }

    /// Applies the revocation of another member, which does not know this node's keys.
    pub(crate) async fn revoke_locally(&self, revocation: &Revocation) {
        self.remove_revoked(&self.with_stored_capitalizations(revocation.clone()).await).await;
    }

    /// Spells the prefixes out, because the ledger and members of the previous release compare them exactly.
    async fn with_stored_capitalizations(&self, revocation: Revocation) -> Revocation {
        let Some(root) = &revocation.hub_root else { return revocation };
        let mut prefixes = BTreeSet::new();
        let mut searched = HashSet::new();
        for prefix in revocation.prefixes {
            if searched.insert(prefix.to_ascii_lowercase()) {
                for spelling in self.store.capitalizations(root, &prefix).await {
                    if prefixes.len() < MAX_UNMATCHED_PREFIXES
                        || !self.keys_between(&spelling, &revocation.ends).await.is_empty()
                    {
                        prefixes.insert(spelling);
                    }
                }
            }
            prefixes.insert(prefix);
        }
        Revocation { prefixes: Vec::from_iter(prefixes), ..revocation }
    }

    /// Removes the responses that `revocation` covers from this node, and returns whether there were any. If so, also records the
    /// revocation durably. If recording fails, purges the responses' replicas on the other members.
    async fn remove_revoked(&self, revocation: &Revocation) -> bool {
        let store = &self.store;
        let mut keys = Vec::new();
        for prefix in &revocation.prefixes {
            keys.extend(self.keys_between(prefix, &revocation.ends).await);
        }
        if keys.is_empty() {
            return false;
        }
        let remove = |key: String| async move { _ = store.remove(&key).await };
        stream::iter(keys.clone()).for_each_concurrent(MAX_CONCURRENT_PURGES, remove).await;
        if !self.record_revocation(revocation).await
            && let Some(members) = self.members()
        {
            // Purge only the kept keys on the other members, because only kept responses have replicas.
            keys.retain(|key| store.is_kept_anywhere(key));
            let purge = |key: String| async move { members.purge(PurgeScope::Key, &key).await };
            stream::iter(keys).for_each_concurrent(MAX_CONCURRENT_PURGES, purge).await;
        }
        true
    }

    /// Returns the stored keys that begin with `prefix` and end with one of `suffixes`.
    pub(crate) async fn keys_between(&self, prefix: &str, suffixes: &[String]) -> Vec<String> {
        let is_match = |key: &String| {
            suffixes.iter().any(|suffix| key.ends_with(suffix)) && self.store.may_contain(key)
        };
        let mut keys = Vec::new();
        let mut page = self.store.sorted_keys(prefix, PAGE_KEYS).await;
        loop {
            let last_key = page.get(PAGE_KEYS - 1).cloned();
            keys.extend(page.into_iter().filter(is_match));
            let Some(last_key) = last_key else { return keys };
            let _turn = self.revocation_turn.lock().await;
            page = self.store.keys_after(prefix, &last_key, PAGE_KEYS).await;
            tokio::task::yield_now().await;
        }
    }

    async fn record_revocation(&self, revocation: &Revocation) -> bool {
        match self.record_source() {
            Some(source) => source.revoke(revocation).await,
            None => false,
        }
    }
}
