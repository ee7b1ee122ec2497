//! Handles requests from other members. Commands use the same interface to call the local node.
use std::sync::Arc;
use std::time::Duration;

use straightway_proxy::Proxy;
use straightway_proxy::keep::Replica;

use super::fingerprint::PartHasher;
use super::losses::KnownLosses;
use super::members::MemberCaches;
use super::replicas::Replicator;
use super::scrub::Scrubber;
use super::strays::StraySlices;
use crate::cluster::{
    CallError, MEMBER_CALL_TIMEOUT, MemberAnswer, MemberCall, ReadBackReport, ReplicaObjectStream,
};
use crate::error::KeepError;
use crate::ledger::{LEDGER_STEM, SiteLedger};
use crate::proxy_slot::ProxySlot;

/// Maximum number of slice indices in one request to a member. Keeps the request below the 64 KiB size limit.
const MAX_PARTS_PER_CALL: usize = 1024;

/// Sends calls to any member, and answers those for this node.
#[derive(Debug)]
pub(crate) struct MemberCalls {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) proxy: ProxySlot,
    pub(super) members: Arc<MemberCaches>,
    pub(super) replicator: Option<Arc<Replicator>>,
    pub(super) losses: Arc<KnownLosses>,
    pub(super) scrubber: Arc<Scrubber>,
    pub(super) strays: StraySlices,
}

impl MemberCalls {
    /// Sends a request to `member`, which may be this node. `timeout` applies only to remote members, because local operations have their
    /// own timeouts.
    pub(super) async fn call(
        &self,
        member: u64,
        call: MemberCall,
        timeout: Duration,
    ) -> Result<MemberAnswer, CallError> {
        match self.ledger.cluster().filter(|cluster| cluster.id() != member) {
            Some(cluster) => cluster.call(member, call, timeout).await,
            None => Box::pin(self.handle_call(call)).await,
        }
    }

    /// Asks `member` to remove the slices `parts` from its replica. Ignores errors.
    pub(super) async fn drop_parts_at(&self, member: u64, replica: &Replica, parts: &[u64]) {
        for parts in parts.chunks(MAX_PARTS_PER_CALL) {
            let call = MemberCall::DropWrong(Box::new(replica.clone()), parts.to_vec());
            drop(self.call(member, call, MEMBER_CALL_TIMEOUT).await);
        }
    }

    /// Executes a request from a cluster member on this node, and returns the response.
    pub(crate) async fn handle_call(&self, call: MemberCall) -> Result<MemberAnswer, CallError> {
        let members = &self.members;
        let call_error = |error: KeepError| CallError(error.to_string());
        Ok(match call {
            MemberCall::LedgerStatus => self.ledger.handle_status_call()?,
            MemberCall::LedgerCopy => self.ledger.handle_copy_call().await?,
            MemberCall::Stores => {
                members.wait_for_local_writes().await;
                MemberAnswer::Stores
            }
            MemberCall::Content { stems } => {
                MemberAnswer::Content(members.local_contents(&stems).await)
            }
            MemberCall::Losses => {
                MemberAnswer::Losses(self.losses.local.borrow().clone().unwrap_or_default())
            }
            MemberCall::Tagged { tag, cursor } => {
                members.local_tagged_keys(&tag, cursor).await.map_err(call_error)?
            }
            MemberCall::Offer(secrets) => {
                self.ledger.responses.add_secrets(secrets).await;
                MemberAnswer::Offer(self.replicator()?.offer())
            }
            MemberCall::Pass { number, names, leaving } => {
                let report = self.replicator()?.poll_pass(number, names, leaving).await;
                MemberAnswer::Pass(report.map_err(call_error)?)
            }
            MemberCall::Flush => MemberAnswer::Flush(self.ledger.responses.flush().await.is_ok()),
            MemberCall::Shortages => {
                MemberAnswer::Shortages(Arc::unwrap_or_clone(self.replicator()?.shortages()))
            }
            MemberCall::Holdings(stems) => {
                let holdings = self.replicator()?.replica_reports_for_member(&stems).await?;
                MemberAnswer::Holdings(holdings)
            }
            MemberCall::Object(replica_object) => {
                let object = self.replicator()?.object_for_member(&replica_object).await?;
                MemberAnswer::Object(ReplicaObjectStream(object))
            }
            MemberCall::ReadBack { stem, .. } if stem == LEDGER_STEM => {
                let damaged = self.ledger.mend().await.map_err(call_error)? as u64;
                MemberAnswer::ReadBack(ReadBackReport { damaged, ..ReadBackReport::default() })
            }
            MemberCall::ReadBack { stem, from } => {
                let report = self.scrubber.verify_stem(&stem, from, &[]).await;
                MemberAnswer::ReadBack(report.map_err(|error| call_error(error.into()))?)
            }
            MemberCall::LastChecks(stems) => {
                let mut checks = Vec::new();
                for stem in stems {
                    checks.push(
                        self.scrubber
                            .last_check(&stem)
                            .await
                            .map_err(|error| call_error(error.into()))?,
                    );
                }
                MemberAnswer::LastChecks(checks)
            }
            MemberCall::Fingerprint(replica_object) => MemberAnswer::Fingerprint(
                match self.ledger.copy.storage.open_to_verify(replica_object).await {
                    Some((_, bytes)) => PartHasher::fingerprint(bytes).await,
                    None => None,
                },
            ),
            MemberCall::DropWrong(replica, parts) => {
                self.ledger.responses.drop_corrupt_parts(&replica, parts).await;
                MemberAnswer::DropWrong
            }
            MemberCall::DropStrays(stems) => {
                self.strays.drop_strays(&stems).await.map_err(call_error)?;
                MemberAnswer::DropStrays
            }
            MemberCall::Inventory(request) => {
                let cache = self.proxy.get().ok_or("it has no mirrors")?.local_cache();
                let response = tokio::task::spawn_blocking(move || cache.run_query(&request)).await;
                let response = response.map_err(|_| "it is being stopped")?;
                MemberAnswer::Inventory(response.map_err(|error| CallError(error.to_string()))?)
            }
            MemberCall::Proxy(call) => {
                let proxy: &Proxy = self.proxy.get().ok_or("it has no routes")?;
                let response = proxy.handle_member_call(call).await;
                MemberAnswer::Proxy(response.ok_or("it cannot read the call; upgrade it")?)
            }
        })
    }

    fn replicator(&self) -> Result<&Arc<Replicator>, CallError> {
        self.replicator.as_ref().ok_or_else(|| "it is in no cluster".into())
    }
}
