//! Purges on a node or on all members of its cluster.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_cache::{Purge, Purged};
use straightway_ledger::{self as ledger, Action, Change, ChangeStamp, Command, HistoryNote};
use straightway_proxy::ResponseStore;
use straightway_proxy::clock::now_ms;

use super::cache_purge::CachePurger;
use super::kept_names::KeptNames;
use crate::error::KeepError;
use crate::keep::{Keeps, MemberCaches};
use crate::ledger::{
    Requester, SiteLedger, is_own_file, ledger_purge, may_concern_mirror, purge_note,
};
use crate::proxy_slot::ProxySlot;

const OLDER_MEMBER_ERROR: KeepError = KeepError::Busy(
    "nothing is purged, because a member of an earlier release would take own versions with it; upgrade that member, or purge less",
);

/// Purges the caches and the ledger together.
#[derive(Debug)]
pub struct Purger {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    members: Arc<MemberCaches>,
    caches: Arc<CachePurger>,
}

impl Purger {
    pub(crate) fn new(keeps: &Keeps, caches: &Arc<CachePurger>) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            members: keeps.members.clone(),
            caches: caches.clone(),
        }
    }

    /// Purges objects and responses, including the related keys under which a mirror stores the same URL, and removes their files from the
    /// ledger. On return, no reader can find them, even after a crash. Own versions stay whole. In a cluster, the returned count excludes
    /// origin responses.
    ///
    /// # Errors
    /// The cache or the cluster has failed. A part of the purge may be in force.
    #[inline(never)]
    pub fn purge<'a>(
        self: &'a Arc<Self>,
        purge: Purge,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<(Purged, KeptNames), KeepError>> {
        Box::pin(async move {
            self.purge_and_list_kept(&purge, self.expand_purge(purge.clone()), requester).await
        })
    }

    /// Purges exactly the keys that match `purge`, and removes their files from the ledger. Unlike [`Self::purge`], does not include the
    /// related keys under which a mirror stores the same URL.
    #[inline(never)]
    pub fn purge_exactly<'a>(
        self: &'a Arc<Self>,
        purge: Purge,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<(Purged, KeptNames), KeepError>> {
        Box::pin(
            async move { self.purge_and_list_kept(&purge, vec![purge.clone()], requester).await },
        )
    }

    /// Returns the eviction-protected artifacts that [`Self::purge`] would affect now, without changing anything.
    ///
    /// # Errors
    /// This member may lack changes of its cluster's ledger.
    #[inline(never)]
    pub fn preview_purge(&self, purge: Purge) -> BoxFuture<'_, Result<KeptNames, KeepError>> {
        Box::pin(async move {
            self.ledger.has_migrated().await?;
            let tagged_keys = self.tagged_keys(&purge).await;
            let cache_purges = self.expand_purge(purge);
            Ok(KeptNames::from_purge(&self.ledger.read(), &cache_purges, &tagged_keys))
        })
    }

    /// For a purge by tag, returns the keys of the matching responses that are protected from eviction. For other purges, returns an empty
    /// list.
    async fn tagged_keys(&self, purge: &Purge) -> Vec<String> {
        match purge {
            Purge::Tag(tag) if self.ledger.protects_any() => self.members.tagged_keys(tag).await,
            _ => Vec::new(),
        }
    }

    async fn purge_and_list_kept(
        self: &Arc<Self>,
        purge: &Purge,
        cache_purges: Vec<Purge>,
        requester: &Requester,
    ) -> Result<(Purged, KeptNames), KeepError> {
        let tagged_keys = self.tagged_keys(purge).await;
        let kept_names = KeptNames::from_purge(&self.ledger.read(), &cache_purges, &tagged_keys);
        Ok((self.purge_expanded(purge, cache_purges, tagged_keys, requester).await?, kept_names))
    }

    async fn purge_expanded(
        self: &Arc<Self>,
        purge: &Purge,
        cache_purges: Vec<Purge>,
        tagged_keys: Vec<String>,
        requester: &Requester,
    ) -> Result<Purged, KeepError> {
        let ledger = &self.ledger;
        let ledger_purges: Vec<_> = cache_purges.iter().filter_map(ledger_purge).collect();
        if ledger_purges.is_empty() {
            return self.caches.purge_each(&cache_purges).await;
        }
        let is_for_history = may_concern_mirror(purge, &self.proxy.routes())
            || self.touches_ledger(&ledger_purges, &tagged_keys);
        let note = if is_for_history { purge_note(purge) } else { HistoryNote::default() };
        let stamp = requester.stamp(now_ms()).with_note(note);
        if self.ledger.cluster().is_none() {
            let purger = self.clone();
            let purge_task = ledger.runtime.spawn(async move {
                Box::pin(purger.purge_standalone(cache_purges, ledger_purges, tagged_keys, stamp))
                    .await
            });
            return purge_task.await.map_err(|_| KeepError::STOPPING)?;
        }
        // Purges normally go through the ledger, so that a member whose cache is restored notices the purges that it missed. A plain proxy,
        // which has no other use for the ledger, skips that cost.
        let is_ledger_unused = || {
            ledger.read().last_change_number() == 0
                && !ledger.protects_any()
                && !self.proxy.routes().has_mirror()
        };
        let has_switched = ledger.has_migrated().await;
        if is_ledger_unused() {
            return self.caches.purge_each(&cache_purges).await;
        }
        if !has_switched? {
            let keys = tagged_keys.iter().cloned().map(Purge::Key);
            let legacy_result = ledger
                .purge_legacy_keeps(&cache_purges.iter().cloned().chain(keys).collect::<Vec<_>>())
                .await;
            let purged = self.caches.purge_each(&cache_purges).await?;
            if !ledger.has_migrated().await? {
                return legacy_result.map(|()| purged);
            }
        }
        // A version may be published before the purge is applied, so the ledger decides what to spare. An older member cannot read that
        // command. If it is away now, it takes the ledger of another member when it returns.
        let spares_own = ledger.are_peers(|status| status.spares_own).await;
        if !spares_own && self.covers_own_file(&ledger_purges, &tagged_keys) {
            return Err(OLDER_MEMBER_ERROR);
        }
        let command = purge_command(ledger_purges, tagged_keys, spares_own);
        ledger.commit_with_purge(stamp, command, purge).await
    }

    fn covers_own_file(&self, purges: &[ledger::Purge], tagged_keys: &[String]) -> bool {
        let ledger = self.ledger.read();
        purges.iter().any(|purge| ledger.has_own_file_in(purge))
            || tagged_keys.iter().any(|key| is_own_file(&ledger, key))
    }

    /// Permits a client to replace or remove the object `key` while the returned guard lives. On a single node, objects and responses
    /// share their keys.
    ///
    /// # Errors
    /// [`KeepError::Conflict`] if the key belongs to an own version, or to a running command that may be publishing one.
    pub async fn permit_write(&self, key: &str) -> Result<Option<impl Drop + Send>, KeepError> {
        if self.ledger.cluster().is_some() || !ResponseStore::is_response_key(key) {
            return Ok(None);
        }
        let freeze_guard = self.ledger.copy.freeze().await;
        let ledger = self.ledger.read();
        let reason = if is_own_file(&ledger, key) {
            "this key belongs to an own version, which only rm of its name removes"
        } else if ledger.is_leased(key) {
            "a running import or warm needs this key; try again when it has ended"
        } else {
            return Ok(Some(freeze_guard));
        };
        Err(KeepError::Conflict(reason.to_owned()))
    }

    fn touches_ledger(&self, purges: &[ledger::Purge], tagged_keys: &[String]) -> bool {
        let ledger = self.ledger.read();
        !tagged_keys.is_empty() || purges.iter().any(|purge| ledger.is_touched_by(purge))
    }

    /// Runs a purge on a standalone node. `cache_purges` lists the purges for the cache. `ledger_purges` and `tagged_keys` select the files
    /// to remove from the ledger. The ledger stays locked until the cache is purged, so that no concurrent command starts to rely on a file
    /// that is about to be removed. Not cancel-safe.
    async fn purge_standalone(
        &self,
        cache_purges: Vec<Purge>,
        ledger_purges: Vec<ledger::Purge>,
        tagged_keys: Vec<String>,
        stamp: ChangeStamp,
    ) -> Result<Purged, KeepError> {
        let ledger_copy = &self.ledger.copy;
        let freeze_guard = ledger_copy.freeze().await;
        if !self.touches_ledger(&ledger_purges, &tagged_keys) {
            let purged = self.caches.purge_each(&cache_purges).await?;
            drop(freeze_guard);
            let is_for_history = stamp.note.as_ref().is_some_and(|note| note.target.is_some());
            if is_for_history && (purged.objects > 0 || !purged.complete) {
                // Only log a failure to write the history, because the purge has already taken effect.
                Box::pin(ledger_copy.record_purge(stamp)).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "purges are missing from the history until it can be written; check the cache's disk");
                });
            }
            return Ok(purged);
        }
        drop(freeze_guard);
        let mut write_guard = ledger_copy.write_lock().await;
        let spares_own = self.covers_own_file(&ledger_purges, &tagged_keys);
        let command = purge_command(ledger_purges, tagged_keys, spares_own);
        // Purge the cache even if this ledger write fails, so that the responses are no longer served.
        let write_result =
            write_guard.write(Change { stamp, action: Action::Commit(None, command) }).await;
        let purged = self.caches.purge_each(&cache_purges).await;
        match &write_result {
            Ok(_) if purged.is_ok() => write_guard.mark_finished().await,
            Ok(effects) => write_guard.finish_discards(&effects.discards).await,
            Err(_) => {}
        }
        purged.and_then(|purged| write_result.map(|_| purged))
    }

    /// Marks the cached origin responses that match `purge` as stale, without removing them. Their protection from eviction, if any, is
    /// unaffected.
    #[inline(never)]
    pub fn purge_softly(&self, purge: Purge) -> BoxFuture<'_, Result<(), KeepError>> {
        Box::pin(async move {
            for purge in self.expand_purge(purge) {
                self.caches.mark_stale(&purge).await?;
            }
            Ok(())
        })
    }

    /// Expands `purge` into purges that also cover a mirror's related keys: equivalent spellings of the URL, and keys with a `#` suffix.
    fn expand_purge(&self, purge: Purge) -> Vec<Purge> {
        let Some(routes) = self.proxy.get().map(|proxy| proxy.routes.load()) else {
            return vec![purge];
        };
        let spellings = |input: String| routes.normalized_keys(&input).into_iter().chain([input]);
        let purges_for_key = |key: String| {
            // A file behind a signed URL is stored under `URL#link-...`, without the signature in the query. Purge that key too.
            let link_prefix = key.split_once('?').map(|(url, _)| format!("{url}#link-"));
            let related_prefixes =
                routes.may_have_forms(&key).then(|| [Some(format!("{key}#")), link_prefix]);
            let related_prefixes =
                related_prefixes.into_iter().flatten().flatten().map(Purge::Prefix);
            std::iter::once(Purge::Key(key)).chain(related_prefixes)
        };
        match purge {
            Purge::Key(key) => spellings(key).flat_map(purges_for_key).collect(),
            Purge::Prefix(prefix) => spellings(prefix).map(Purge::Prefix).collect(),
            _ => vec![purge],
        }
    }
}

fn purge_command(
    purges: Vec<ledger::Purge>,
    tagged_keys: Vec<String>,
    spares_own: bool,
) -> Command {
    let tagged_keys = tagged_keys.into_iter().map(Into::into).collect();
    if spares_own {
        Command::PurgeSparingOwn { purges, tagged_keys }
    } else {
        Command::Purge { purges, tagged_keys }
    }
}
