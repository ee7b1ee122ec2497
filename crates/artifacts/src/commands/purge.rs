//! Purges on a node or on all members of its cluster.
use straightway_cache::{Purge, Purged};
use straightway_proxy::may_cover_responses;

use crate::keep::messages::KeepError;
use crate::service::Artifacts;

impl Artifacts {
    /// Purges objects and responses with all forms that a mirror keeps of them, and takes their paths out of the keeps. When this
    /// returns, no reader can find them any longer, even after a crash. A cluster does not count its responses.
    ///
    /// # Errors
    /// The cache or the cluster has failed. A part of the purge may be in force.
    pub async fn purge(&self, what: Purge) -> Result<Purged, KeepError> {
        let purges = self.forms_of(what);
        let may_be_kept = purges.iter().any(may_cover_responses);
        // First, because after a crash in between the node would fetch the purged files again. An error does not keep them from being hidden.
        let mut dropped = if may_be_kept { self.keeps.drop_purged(&purges).await } else { Ok(()) };
        let mut total = Purged { objects: 0, complete: true };
        for what in &purges {
            let purged = self.purge_exactly(what).await?;
            total.objects += purged.objects;
            total.complete &= purged.complete;
        }
        // Only now has a member applied every keep that was made before the purge.
        if may_be_kept && self.keeps.has_cluster() {
            dropped = self.keeps.drop_purged(&purges).await;
        }
        dropped.map(|()| total)
    }

    /// As [`Self::purge`], but only makes responses of origins stale. They stay kept.
    pub async fn purge_softly(&self, what: Purge) -> Result<(), KeepError> {
        for what in self.forms_of(what) {
            self.mark_stale(&what).await?;
        }
        Ok(())
    }

    /// One purge, without the other forms of a key. It leaves the keeps as they are.
    pub async fn purge_exactly(&self, what: &Purge) -> Result<Purged, KeepError> {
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
        // Also after an error, because the cache hides the objects then.
        let variants = match proxy {
            Some(proxy) => proxy.after_purge(what, has_variants && purged.is_ok()).await,
            None => 0,
        };
        let mut purged = purged?;
        // A key leads either to one response or to variants. Those of a cluster are counted elsewhere.
        if !self.keeps.has_cluster() {
            purged.objects = purged.objects.max(variants);
        }
        Ok(purged)
    }

    /// One soft purge, without the other forms of a key.
    pub(super) async fn mark_stale(&self, what: &Purge) -> Result<(), KeepError> {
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

    /// A purge, and those of the other spellings and forms which a mirror keeps of it.
    fn forms_of(&self, what: Purge) -> Vec<Purge> {
        let Some(routes) = self.keeps.proxy().map(|proxy| proxy.routes.load()) else {
            return vec![what];
        };
        let spellings = |typed: String| routes.identities(&typed).into_iter().chain([typed]);
        let forms = |key: String| {
            // A file whose links are signed is stored without the signature.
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
