//! Purges on a node or on all members of its cluster.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_cache::{Purge, Purged};
use straightway_ledger::{self as ledger, Action, Change, Command, Note, Stamp};
use straightway_proxy::clock::now_ms;
use straightway_proxy::may_cover_responses;

use super::kept_names::KeptNames;
use crate::error::KeepError;
use crate::ledger::{Requester, ledger_purge, may_concern_mirror, purge_note};
use crate::service::Artifacts;

impl Artifacts {
    /// Purges objects and responses, including the related keys under which a mirror stores the same URL, and removes their files from the
    /// ledger. On return, no reader can find them, even after a crash. In a cluster, the returned count excludes origin responses.
    ///
    /// # Errors
    /// The cache or the cluster has failed. A part of the purge may be in force.
    #[inline(never)]
    pub fn purge<'a>(
        self: &'a Arc<Self>,
        what: Purge,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<(Purged, KeptNames), KeepError>> {
        Box::pin(async move {
            self.purge_and_list_kept(&what, self.expand_purge(what.clone()), requester).await
        })
    }

    /// Purges exactly the keys that match `what`, and removes their files from the ledger. Unlike [`Self::purge`], does not include the
    /// related keys under which a mirror stores the same URL.
    #[inline(never)]
    pub fn purge_exactly<'a>(
        self: &'a Arc<Self>,
        what: Purge,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<(Purged, KeptNames), KeepError>> {
        Box::pin(
            async move { self.purge_and_list_kept(&what, vec![what.clone()], requester).await },
        )
    }

    /// Returns the eviction-protected artifacts that [`Self::purge`] would affect now, without changing anything.
    ///
    /// # Errors
    /// This member may lack changes of its cluster's ledger.
    #[inline(never)]
    pub fn preview_purge(&self, what: Purge) -> BoxFuture<'_, Result<KeptNames, KeepError>> {
        Box::pin(async move {
            self.ledger.has_switched().await?;
            let tagged_keys = self.tagged_keys(&what).await;
            let forms = self.expand_purge(what);
            Ok(KeptNames::from_purge(&self.ledger.read(), &forms, &tagged_keys))
        })
    }

    /// For a purge by tag, returns the keys of the matching responses that are protected from eviction. For other purges, returns an empty
    /// list.
    async fn tagged_keys(&self, what: &Purge) -> Vec<String> {
        match what {
            Purge::Tag(tag) if self.ledger.protects_any() => self.keeps.tagged_keys(tag).await,
            _ => Vec::new(),
        }
    }

    async fn purge_and_list_kept(
        self: &Arc<Self>,
        what: &Purge,
        forms: Vec<Purge>,
        requester: &Requester,
    ) -> Result<(Purged, KeptNames), KeepError> {
        let tagged_keys = self.tagged_keys(what).await;
        let kept = KeptNames::from_purge(&self.ledger.read(), &forms, &tagged_keys);
        Ok((self.purge_forms(what, forms, tagged_keys, requester).await?, kept))
    }

    async fn purge_forms(
        self: &Arc<Self>,
        what: &Purge,
        forms: Vec<Purge>,
        tagged_keys: Vec<String>,
        requester: &Requester,
    ) -> Result<Purged, KeepError> {
        let ledger = &self.ledger;
        let purges: Vec<_> = forms.iter().filter_map(ledger_purge).collect();
        if purges.is_empty() {
            return self.purge_each(&forms).await;
        }
        let is_for_history = may_concern_mirror(what, &self.keeps.routes())
            || self.touches_ledger(&purges, &tagged_keys);
        let note = if is_for_history { purge_note(what) } else { Note::default() };
        let stamp = requester.stamp(now_ms()).with_note(note);
        if self.keeps.cluster().is_none() {
            let artifacts = self.clone();
            let purging = ledger.runtime.spawn(async move {
                Box::pin(artifacts.purge_standalone(forms, purges, tagged_keys, stamp)).await
            });
            return purging.await.map_err(|_| KeepError::STOPPING)?;
        }
        // Purges normally go through the ledger, so that a member whose cache is restored notices the purges that it missed. A plain proxy,
        // which has no other use for the ledger, skips that cost.
        let is_unused = || {
            ledger.read().number() == 0
                && !ledger.protects_any()
                && !self.keeps.routes().has_mirror()
        };
        let has_switched = ledger.has_switched().await;
        if is_unused() {
            return self.purge_each(&forms).await;
        }
        if !has_switched? {
            let keys = tagged_keys.iter().cloned().map(Purge::Key);
            let edited = ledger
                .purge_legacy_keeps(&forms.iter().cloned().chain(keys).collect::<Vec<_>>())
                .await;
            let purged = self.purge_each(&forms).await?;
            if !ledger.has_switched().await? {
                return edited.map(|()| purged);
            }
        }
        let command = Command::Purge {
            purges,
            tagged_keys: tagged_keys.into_iter().map(Into::into).collect(),
        };
        Ok(Purged {
            objects: ledger.commit_with_purge(stamp, command, what).await?,
            complete: true,
        })
    }

    fn touches_ledger(&self, purges: &[ledger::Purge], tagged_keys: &[String]) -> bool {
        let ledger = self.ledger.read();
        !tagged_keys.is_empty() || purges.iter().any(|purge| ledger.is_touched_by(purge))
    }

    /// Runs a purge on a standalone node. `forms` lists the purges for the cache. `purges` and `tagged_keys` select the files to remove
    /// from the ledger. The ledger stays locked until the cache is purged, so that no concurrent command starts to rely on a file that is
    /// about to be removed. Not cancel-safe.
    async fn purge_standalone(
        &self,
        forms: Vec<Purge>,
        purges: Vec<ledger::Purge>,
        tagged_keys: Vec<String>,
        stamp: Stamp,
    ) -> Result<Purged, KeepError> {
        let copy = &self.ledger.copy;
        let frozen = copy.freeze().await;
        if !self.touches_ledger(&purges, &tagged_keys) {
            let purged = self.purge_each(&forms).await?;
            drop(frozen);
            let is_for_history = stamp.note.as_ref().is_some_and(|note| note.target.is_some());
            if is_for_history && (purged.objects > 0 || !purged.complete) {
                // Only log a failure to write the history, because the purge has already taken effect.
                Box::pin(copy.record_purge(stamp)).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "purges are missing from the history until it can be written; check the cache's disk");
                });
            }
            return Ok(purged);
        }
        drop(frozen);
        let command = Command::Purge {
            purges,
            tagged_keys: tagged_keys.into_iter().map(Into::into).collect(),
        };
        let mut turn = copy.write_turn().await;
        // Purge the cache even if this ledger write fails, so that the responses are no longer served.
        let written = turn.write(Change { stamp, action: Action::Commit(None, command) }).await;
        let purged = self.purge_each(&forms).await;
        match &written {
            Ok(_) if purged.is_ok() => turn.mark_finished().await,
            Ok(effects) => turn.finish_discards(&effects.discards).await,
            Err(_) => {}
        }
        purged.and_then(|purged| written.map(|_| purged))
    }

    /// Carries out purges in the caches, and leaves the ledger as it is.
    pub(super) async fn purge_each(&self, purges: &[Purge]) -> Result<Purged, KeepError> {
        let mut total = Purged { objects: 0, complete: true };
        for what in purges {
            let purged = self.purge_one(what).await?;
            total.objects += purged.objects;
            total.complete &= purged.complete;
        }
        Ok(total)
    }

    /// Marks the cached origin responses that match `what` as stale, without removing them. Their protection from eviction, if any, is
    /// unaffected.
    #[inline(never)]
    pub fn purge_softly(&self, what: Purge) -> BoxFuture<'_, Result<(), KeepError>> {
        Box::pin(async move {
            for what in self.expand_purge(what) {
                self.mark_stale(&what).await?;
            }
            Ok(())
        })
    }

    async fn purge_one(&self, what: &Purge) -> Result<Purged, KeepError> {
        self.ledger.require_majority()?;
        let proxy = self.keeps.proxy();
        let has_variants = match proxy {
            Some(proxy) => proxy.before_purge(what).await,
            None => false,
        };
        let purged = match self.keeps.cluster() {
            Some(cluster) => {
                let objects = cluster.purge(what).await;
                objects.map(|objects| Purged { objects, complete: true }).map_err(KeepError::from)
            }
            None => self.keeps.storage().purge(what.clone()).await.map_err(KeepError::from),
        };
        // Notify the proxy even after an error, because the cache hides the objects even if the purge fails.
        let variants = match proxy {
            Some(proxy) => proxy.after_purge(what, has_variants && purged.is_ok()).await,
            None => 0,
        };
        let mut purged = purged?;
        // A key has either one response or several variants, so take the larger count instead of the sum. A cluster's responses are counted
        // elsewhere.
        if self.keeps.cluster().is_none() {
            purged.objects = purged.objects.max(variants);
        }
        Ok(purged)
    }

    /// Marks the responses that match `what` as stale, without expanding a key to a mirror's related keys.
    pub(super) async fn mark_stale(&self, what: &Purge) -> Result<(), KeepError> {
        self.ledger.require_majority()?;
        let marked = match self.keeps.cluster() {
            _ if !may_cover_responses(what) => Ok(()),
            Some(cluster) => cluster.purge_softly(what).await.map_err(KeepError::from),
            None => {
                let responses = &self.keeps.storage().responses;
                responses.purge_softly(what).await.map_err(KeepError::Unrecorded)
            }
        };
        if let Some(proxy) = self.keeps.proxy() {
            proxy.after_soft_purge(what);
        }
        marked
    }

    /// Expands `what` into purges that also cover a mirror's related keys: equivalent spellings of the URL, and keys with a `#` suffix.
    fn expand_purge(&self, what: Purge) -> Vec<Purge> {
        let Some(routes) = self.keeps.proxy().map(|proxy| proxy.routes.load()) else {
            return vec![what];
        };
        let spellings = |typed: String| routes.identities(&typed).into_iter().chain([typed]);
        let forms = |key: String| {
            // A file behind a signed URL is stored under `URL#link-...`, without the signature in the query. Purge that key too.
            let linked = key.split_once('?').map(|(url, _)| format!("{url}#link-"));
            let others = routes.may_have_forms(&key).then(|| [Some(format!("{key}#")), linked]);
            let others = others.into_iter().flatten().flatten().map(Purge::Prefix);
            std::iter::once(Purge::Key(key)).chain(others)
        };
        match what {
            Purge::Key(key) => spellings(key).flat_map(forms).collect(),
            Purge::Prefix(prefix) => spellings(prefix).map(Purge::Prefix).collect(),
            _ => vec![what],
        }
    }
}
