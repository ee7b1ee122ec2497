//! [`LocalMember`]: receives Raft log entries and requests from the cluster. It is the inbound counterpart of
//! [`ClusterLink`](crate::cluster::ClusterLink).
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use straightway_cache::Purge;
use straightway_proxy::{MissedPurgeCause, Proxy, ProxyCall, ResponseStore};

use super::Artifacts;
use crate::cluster::{CallError, MemberAnswer, MemberCall};
use crate::ledger::SiteLedger;

const STOPPING: &str = "it is being stopped";

/// Applies the Raft log to this member's ledger and responses, and handles requests from other members.
///
/// It is created empty, because the log must already be applied while [`Artifacts`] is being opened. Register each component once it
/// exists, with the matching `use_*` method.
#[derive(Debug, Default)]
pub struct LocalMember {
    responses: OnceLock<ResponseStore>,
    /// The member's ledger. This is a strong reference, because log entries must reach the ledger even after the node's startup has failed.
    ledger: OnceLock<Arc<SiteLedger>>,
    artifacts: OnceLock<Weak<Artifacts>>,
}

impl LocalMember {
    /// Registers the response store that purges from the Raft log are applied to.
    pub fn set_response_store(&self, responses: &ResponseStore) {
        self.responses.get_or_init(|| responses.clone());
    }

    /// Registers the ledger that Raft log entries are applied to. Must be called before the first entry is applied.
    pub fn set_ledger(&self, ledger: &Arc<SiteLedger>) {
        self.ledger.get_or_init(|| ledger.clone());
    }

    /// Registers the [`Artifacts`] that handle requests from other members.
    pub fn set_artifacts(&self, artifacts: &Arc<Artifacts>) {
        self.artifacts.get_or_init(|| Arc::downgrade(artifacts));
    }

    /// Returns the node's proxy, or `None` if the node is still starting or has no routes.
    pub fn proxy(&self) -> Option<Arc<Proxy>> {
        self.artifacts()?.keeps.proxy.get().cloned()
    }

    /// Applies the purge from the Raft log entry `index`. Afterwards the member may report that index as applied.
    #[inline(never)]
    pub fn purge<'a>(&'a self, index: u64, purge: &'a Purge) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.change_responses(index, purge, async |responses| responses.purge(purge).await)
                .await;
        })
    }

    /// Applies the soft purge from the Raft log entry `index`, marking the matching responses as stale. Removes them instead if the soft
    /// purge cannot be recorded.
    #[inline(never)]
    pub fn purge_softly<'a>(&'a self, index: u64, purge: &'a Purge) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let change = async |responses: &ResponseStore| {
                if let Err(error) = responses.purge_softly(purge).await {
                    tracing::warn!(%error, "a soft purge cannot be recorded in the data folder, so its responses are removed");
                    responses.purge(purge).await;
                }
            };
            self.change_responses(index, purge, change).await;
        })
    }

    /// Applies the ledger entry at the Raft log `index`. If an entry that may remove responses cannot be applied, marks the cache as having
    /// missed purges.
    #[inline(never)]
    pub fn apply_entry<'a>(&'a self, index: u64, entry: &'a [u8]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(ledger) = self.ledger()
                && ledger.apply_entry(index, entry).await
            {
                self.skip_purges(index, MissedPurgeCause::OtherCache).await;
            }
        })
    }

    /// Records that the ledger changes and purges up to the log `index` were missed. Call this before installing a Raft snapshot that
    /// replaces those entries.
    #[inline(never)]
    pub fn skip_entries(&self, index: u64, reason: MissedPurgeCause) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(ledger) = self.ledger() {
                ledger.skip_entries(index).await;
            }
            self.skip_purges(index, reason).await;
        })
    }

    async fn skip_purges(&self, index: u64, reason: MissedPurgeCause) {
        let change =
            async |responses: &ResponseStore| responses.handle_skipped_purges(reason).await;
        self.change_responses(index, &Purge::All, change).await;
    }

    /// Handles another member's report that the response for `key` is outdated. Prevents running fetches of `key` from being stored,
    /// and returns whether this member may have the response or be fetching it.
    pub fn invalidate_fetches_and_check_cached(&self, key: &str) -> bool {
        if let Some(proxy) = self.proxy() {
            // Record a purge even if no request is in flight. A request relayed to another member counts as in flight only once its
            // response arrives, and that response must not be stored.
            proxy.note_purge(0, &Purge::Key(key.to_owned()));
            // Check the in-flight requests before the store. A response is stored before its request ends, so this order cannot miss both.
            if proxy.is_fetching(key) {
                return true;
            }
        }
        self.responses.get().is_some_and(|responses| responses.may_contain(key))
    }

    /// Handles a request from a member, which may be the local member. Can be called on any runtime. The work continues if the future is
    /// dropped.
    ///
    /// # Errors
    /// The request cannot be handled, for example because this node is starting. The message is meant for the requesting member.
    #[inline(never)]
    pub fn handle_call(&self, call: MemberCall) -> BoxFuture<'_, Result<MemberAnswer, CallError>> {
        Box::pin(async move {
            let ledger = self.ledger().ok_or("it is starting")?;
            // Answer ledger calls even before `Artifacts` is open, because members that start together wait for each other's ledgers.
            match call {
                MemberCall::LedgerStatus => return ledger.handle_status_call(),
                MemberCall::LedgerCopy => {
                    return ledger
                        .runtime
                        .clone()
                        .spawn(async move { ledger.handle_copy_call().await })
                        .await
                        .map_err(|_| STOPPING)?;
                }
                _ => {}
            }
            let calls = self.artifacts().ok_or("it is starting")?.keeps.calls.clone();
            // Answer these proxy calls inline, so that they do not queue behind work on kept files. They only read memory, and clients are
            // waiting for them.
            let runs_inline = matches!(
                call,
                MemberCall::Proxy(
                    ProxyCall::Stripes
                        | ProxyCall::Index(_)
                        | ProxyCall::CommitPin(_)
                        | ProxyCall::XetLedger(_)
                        | ProxyCall::RangeSums(_)
                )
            );
            let answer_future = async move { calls.handle_call(call).await };
            if runs_inline {
                return answer_future.await;
            }
            ledger.runtime.spawn(answer_future).await.map_err(|_| STOPPING)?
        })
    }

    fn ledger(&self) -> Option<Arc<SiteLedger>> {
        self.ledger.get().cloned()
    }

    fn artifacts(&self) -> Option<Arc<Artifacts>> {
        self.artifacts.get()?.upgrade()
    }

    /// Runs `change` to purge the stored responses, and prevents in-flight responses that match `purge` from being stored.
    async fn change_responses(
        &self,
        index: u64,
        purge: &Purge,
        change: impl AsyncFnOnce(&ResponseStore),
    ) {
        let invalidate_in_flight = || self.proxy().inspect(|proxy| proxy.note_purge(index, purge));
        invalidate_in_flight();
        if let Some(responses) = self.responses.get() {
            change(responses).await;
        }
        // Invalidate in-flight requests again, because a revalidation of a purged response may have started while `change` was running.
        invalidate_in_flight();
    }
}
