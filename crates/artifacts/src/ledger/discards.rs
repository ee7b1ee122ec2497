//! Removes the responses from this node's cache that a change of the ledger discards.
use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use parking_lot::RwLock;
use straightway_cache::Purge;
use straightway_ledger::{self as ledger, Discard, Ledger};
use straightway_proxy::{Proxy, may_cover_responses};

use crate::storage::KeepStorage;

/// Removals that are under way at a time, so that they share their flushes.
const AT_ONCE: usize = 32;

/// The cache of a node, while its ledger takes no change.
pub(super) struct Discarder<'a> {
    pub(super) storage: &'a KeepStorage,
    pub(super) ledger: &'a RwLock<Ledger>,
    /// Set once the node has routes.
    pub(super) proxy: Option<&'a Proxy>,
    /// That of the change in the cluster's log.
    pub(super) index: u64,
}

impl Discarder<'_> {
    /// When this returns, the responses are not served any more, not even after a restart.
    pub(super) async fn discard_all(&self, discards: &BTreeSet<Discard>) {
        let work: Vec<_> = discards.iter().map(|discard| self.discard(discard)).collect();
        stream::iter(work).for_each_concurrent(AT_ONCE, |work| work).await;
    }

    async fn discard(&self, discard: &Discard) {
        match discard {
            Discard::Folder(folder)
                if self.ledger.read().is_touched_by(&ledger::Purge::Prefix(folder.clone())) =>
            {
                self.purge_below(folder, |key| !self.ledger.read().uses(key)).await;
            }
            Discard::Login(revocation) => {
                // No copy of a replica that has begun before may bring one back.
                self.outdate(&[Purge::Key(revocation.prefix.to_string())]);
                self.purge_below(&revocation.prefix, |key| revocation.covers(key)).await;
            }
            Discard::Stem(stem) => {
                self.outdating(&cache_purges(discard), self.storage.responses.purge_stem(stem))
                    .await;
            }
            _ => {
                for what in cache_purges(discard) {
                    self.purge(what).await;
                }
            }
        }
    }

    async fn purge_below(&self, prefix: &str, is_covered: impl Fn(&str) -> bool) {
        let mut walk = self.storage.disks.walk_prefix(prefix, 0).await;
        let mut keys = Vec::new();
        while let Some(found) = walk.next().await {
            // A response whose header cannot be read is not served either.
            let key = found.ok().map(|meta| meta.key);
            keys.extend(key.filter(|key| key.starts_with(prefix) && is_covered(key)));
        }
        stream::iter(keys).for_each_concurrent(AT_ONCE, |key| self.purge(Purge::Key(key))).await;
    }

    async fn purge(&self, what: Purge) {
        self.outdating(std::slice::from_ref(&what), self.storage.responses.purge(&what)).await;
    }

    /// Keeps the covered responses in flight from being stored. A request to the origin may start from one that is found meanwhile.
    async fn outdating(&self, purges: &[Purge], purging: impl Future<Output = ()>) {
        self.outdate(purges);
        purging.await;
        self.outdate(purges);
    }

    fn outdate(&self, purges: &[Purge]) {
        for (proxy, what) in
            self.proxy.iter().flat_map(|proxy| purges.iter().map(move |what| (proxy, what)))
        {
            proxy.note_purge(self.index, what);
        }
    }
}

/// The purges that cover the same responses, if nothing uses them. No purge stands for those of a login.
pub(crate) fn cache_purges(discard: &Discard) -> Vec<Purge> {
    match discard {
        Discard::Key(key) | Discard::Purge(ledger::Purge::Key(key)) => {
            vec![Purge::Key(key.to_string())]
        }
        Discard::Stem(stem) => {
            vec![Purge::Key(stem.to_string()), Purge::Prefix(format!("{stem}#"))]
        }
        Discard::Purge(ledger::Purge::Prefix(prefix)) if prefix.is_empty() => vec![Purge::All],
        Discard::Folder(prefix) | Discard::Purge(ledger::Purge::Prefix(prefix)) => {
            vec![Purge::Prefix(prefix.to_string())]
        }
        Discard::Purge(ledger::Purge::Tag(tag)) => vec![Purge::Tag(tag.to_string())],
        Discard::Login(_) => Vec::new(),
    }
}

/// `None`: it covers no responses of origins.
pub(crate) fn ledger_purge(what: &Purge) -> Option<ledger::Purge> {
    may_cover_responses(what).then(|| match what {
        Purge::Key(key) => ledger::Purge::Key(key.as_str().into()),
        Purge::Prefix(prefix) => ledger::Purge::Prefix(prefix.as_str().into()),
        Purge::Tag(tag) => ledger::Purge::Tag(tag.as_str().into()),
        _ => ledger::Purge::Prefix("".into()),
    })
}
