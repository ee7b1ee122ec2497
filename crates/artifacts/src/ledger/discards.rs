//! Deletes the responses that a ledger change discards from this node's cache.
use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use parking_lot::RwLock;
use straightway_cache::Purge;
use straightway_ledger::{self as ledger, Discard, Ledger, NamedDiscard};
use straightway_proxy::{MissedPurgeCause, Proxy, ResponseStore, may_cover_responses};

use super::by_name::{CoveredResponse, UnnamedBlobs, covered_responses};
use super::own_files::{MAX_CONCURRENT_PARTS, without_own_files};
use crate::storage::KeepStorage;

/// Concurrency limit for removals. Concurrent removals share disk flushes.
const MAX_CONCURRENT_REMOVALS: usize = 32;
/// Maximum number of removals whose futures are in memory at a time.
const REMOVALS_PER_BATCH: usize = 1024;

/// Deletes the cached responses that a ledger change has discarded. The ledger must not change meanwhile.
pub(super) struct Discarder<'a> {
    pub(super) storage: &'a KeepStorage,
    pub(super) ledger: &'a RwLock<Ledger>,
    /// The node's proxy, set once the node has routes.
    pub(super) proxy: Option<&'a Proxy>,
    /// This node's member ID. `None` during startup, and on a standalone node.
    pub(super) member_id: Option<u64>,
    pub(super) unnamed_blobs: &'a UnnamedBlobs,
    /// The Raft log index of the ledger change, or 0 if the change has none.
    pub(super) log_index: u64,
}

impl Discarder<'_> {
    /// Deletes the responses that `discards` select. On return they are no longer served, even after a restart.
    pub(super) async fn discard_all(&self, discards: &BTreeSet<Discard>) {
        // Resolve removals by artifact name before deleting anything, because only the stored responses record which blobs belong to the
        // artifact.
        let mut resolved_discards = Vec::new();
        for discard in discards {
            if let Discard::Named(discard) = discard
                && self.member_id.is_none_or(|member| discard.members.contains(&member))
            {
                resolved_discards.extend(self.resolve(discard).await);
            }
        }
        let mut discards: Vec<_> = discards.iter().chain(&resolved_discards).collect();
        // Removing single keys frees their space at once, but a member serves nothing until all are done.
        if discards.len() > REMOVALS_PER_BATCH {
            drop_covered(&mut discards);
        }
        for batch in discards.chunks(REMOVALS_PER_BATCH) {
            let work: Vec<_> = batch.iter().map(|discard| self.discard(discard)).collect();
            stream::iter(work).for_each_concurrent(MAX_CONCURRENT_REMOVALS, |work| work).await;
        }
    }

    async fn resolve(&self, discard: &NamedDiscard) -> Vec<Discard> {
        let responses = &self.storage.responses;
        let listing = covered_responses(responses, discard).await.inspect_err(|error| {
            tracing::debug!(%error, "the responses of a removed artifact cannot be found");
        });
        let Ok(mut matched_responses) = listing else {
            responses.handle_skipped_purges(MissedPurgeCause::Overdue).await;
            return Vec::new();
        };
        matched_responses
            .retain(|response| response.is_pointer || !self.ledger.read().uses(&response.key));
        self.unnamed_blobs
            .add(matched_responses.iter().filter_map(|response| response.blob.clone()));
        let discard = |CoveredResponse { key, is_pointer, .. }| {
            if is_pointer { Discard::Key(key.into()) } else { Discard::Stem(key.into()) }
        };
        matched_responses.into_iter().map(discard).collect()
    }

    async fn discard(&self, discard: &Discard) {
        match discard {
            Discard::Folder(prefix)
                if self.ledger.read().is_touched_by(&ledger::Purge::Prefix(prefix.clone())) =>
            {
                self.purge_under_prefix(prefix, |key| !self.ledger.read().uses(key)).await;
            }
            Discard::Login(revocation) => {
                // Invalidate replica transfers that are already running, so that they cannot restore a response of the revoked login.
                self.invalidate_in_flight(&[Purge::Key(revocation.prefix.to_string())]);
                self.purge_under_prefix(&revocation.prefix, |key| revocation.covers(key)).await;
            }
            // Record the removal with the proxy, so that it rejects responses from members that have not applied the removal yet.
            Discard::Named(named_discard) => {
                self.invalidate_in_flight(&[Purge::Key(named_discard.repository.clone())]);
            }
            Discard::Stem(stem) => {
                self.with_invalidation(
                    &cache_purges(discard),
                    self.storage.responses.purge_stem(stem),
                )
                .await;
            }
            Discard::Purge(_) => {
                let purges = cache_purges(discard);
                for purge in &purges {
                    self.with_invalidation(&purges, self.purge_sparing_own(purge)).await;
                }
            }
            _ => {
                for purge in cache_purges(discard) {
                    self.purge(purge).await;
                }
            }
        }
    }

    async fn purge_sparing_own(&self, purge: &Purge) {
        let responses = &self.storage.responses;
        let purge_part = |part| async move {
            match part {
                Ok(Purge::Key(key)) if !ResponseStore::is_response_key(&key) => {}
                Ok(part) => responses.purge(&part).await,
                Err(error) => {
                    tracing::debug!(%error, "the responses of a purge cannot be listed");
                    responses.handle_skipped_purges(MissedPurgeCause::Overdue).await;
                }
            }
        };
        let parts = without_own_files(&self.storage.disks, self.ledger, purge).await;
        parts.for_each_concurrent(MAX_CONCURRENT_PARTS, purge_part).await;
    }

    async fn purge_under_prefix(&self, prefix: &str, is_covered: impl Fn(&str) -> bool) {
        let mut walk = self.storage.disks.walk_prefix(prefix, 0).await;
        let mut keys = Vec::new();
        while let Some(entry) = walk.next().await {
            // Skip responses whose header is unreadable. They cannot be served, so they need no purge.
            let key = entry.ok().map(|meta| meta.key);
            keys.extend(key.filter(|key| key.starts_with(prefix) && is_covered(key)));
        }
        stream::iter(keys)
            .for_each_concurrent(MAX_CONCURRENT_REMOVALS, |key| self.purge(Purge::Key(key)))
            .await;
    }

    async fn purge(&self, purge: Purge) {
        self.with_invalidation(std::slice::from_ref(&purge), self.storage.responses.purge(&purge))
            .await;
    }

    /// Awaits `purge_future`, and prevents in-flight responses that match `purges` from being cached. In-flight requests are invalidated
    /// both before and after, because a revalidation that starts during the purge could restore a purged response.
    async fn with_invalidation(&self, purges: &[Purge], purge_future: impl Future<Output = ()>) {
        self.invalidate_in_flight(purges);
        purge_future.await;
        self.invalidate_in_flight(purges);
    }

    fn invalidate_in_flight(&self, purges: &[Purge]) {
        for (proxy, purge) in
            self.proxy.iter().flat_map(|proxy| purges.iter().map(move |purge| (proxy, purge)))
        {
            proxy.note_purge(self.log_index, purge);
        }
    }
}

/// Drops the discards of stems whose folders are discarded too.
fn drop_covered(discards: &mut Vec<&Discard>) {
    let folders: BTreeSet<_> = discards
        .iter()
        .filter_map(|discard| match discard {
            Discard::Folder(prefix) => Some(prefix.clone()),
            _ => None,
        })
        .collect();
    discards.retain(|discard| {
        let Discard::Stem(stem) = discard else { return true };
        !stem.match_indices('/').any(|(end, _)| folders.contains(&stem[..=end]))
    });
}

/// Converts `discard`, the ledger's instruction to delete responses, into cache purges. Does not check whether the responses are still in
/// use. Returns an empty list if `discard` selects responses by login or by artifact name, because a purge cannot express that.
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
        Discard::Login(_) | Discard::Named(_) => Vec::new(),
    }
}

/// Converts a cache purge into a ledger purge. Returns `None` if the purge cannot match any origin response.
pub(crate) fn ledger_purge(purge: &Purge) -> Option<ledger::Purge> {
    may_cover_responses(purge).then(|| match purge {
        Purge::Key(key) => ledger::Purge::Key(key.as_str().into()),
        Purge::Prefix(prefix) => ledger::Purge::Prefix(prefix.as_str().into()),
        Purge::Tag(tag) => ledger::Purge::Tag(tag.as_str().into()),
        _ => ledger::Purge::Prefix("".into()),
    })
}
