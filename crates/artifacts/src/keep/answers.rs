//! Answers the calls of other members.
use std::sync::Arc;

use straightway_proxy::Proxy;

use super::replicas::Replicator;
use super::service::Keeps;
use crate::cluster::{CallError, MemberAnswer, MemberCall, ReplicaObjectStream};
use crate::error::KeepError;

impl Keeps {
    /// Carries out a call.
    pub(crate) async fn answer(&self, call: MemberCall) -> Result<MemberAnswer, CallError> {
        let members = &self.members;
        let failed = |error: KeepError| CallError(error.to_string());
        Ok(match call {
            MemberCall::Follow { .. } => {
                self.ledger.catch_up().await;
                MemberAnswer::Follow { refusal: None }
            }
            MemberCall::LedgerStatus => self.ledger.answer_status()?,
            MemberCall::LedgerCopy => self.ledger.answer_copy().await?,
            MemberCall::Stores => {
                members.wait_for_local_stores().await;
                MemberAnswer::Stores
            }
            MemberCall::Content { stems } => {
                MemberAnswer::Content(members.local_contents(&stems).await)
            }
            MemberCall::Losses => {
                MemberAnswer::Losses(members.losses.local.borrow().clone().unwrap_or_default())
            }
            MemberCall::Tagged { tag, cursor } => {
                members.local_tagged(&tag, cursor).await.map_err(failed)?
            }
            MemberCall::Offer(secrets) => {
                self.storage().responses.add_secrets(secrets).await;
                MemberAnswer::Offer(self.replicator()?.offer())
            }
            MemberCall::Pass { number, names, leaving } => {
                let report = self.replicator()?.poll(number, names, leaving).await;
                MemberAnswer::Pass(report.map_err(failed)?)
            }
            MemberCall::Flush => MemberAnswer::Flush(self.storage().responses.flush().await),
            MemberCall::Shortages => {
                MemberAnswer::Shortages(Arc::unwrap_or_clone(self.replicator()?.shortages()))
            }
            MemberCall::Holdings(stems) => {
                let holdings = self.replicator()?.holdings_for_member(&stems).await;
                MemberAnswer::Holdings(holdings.ok_or("it cannot tell what it holds now")?)
            }
            MemberCall::Object(wanted) => {
                let object = self.replicator()?.object_for_member(&wanted).await;
                MemberAnswer::Object(ReplicaObjectStream(object.ok_or("it lacks the object")?))
            }
            MemberCall::ReadBack { stem, from } => {
                let report = self.scrubber.read_all(&stem, from).await;
                MemberAnswer::ReadBack(report.map_err(|error| failed(error.into()))?)
            }
            MemberCall::Inventory(question) => {
                let cache = self.proxy().ok_or("it has no mirrors")?.local_cache();
                let answer = tokio::task::spawn_blocking(move || cache.answer(&question)).await;
                let answer = answer.map_err(|_| "it is being stopped")?;
                MemberAnswer::Inventory(answer.map_err(|error| CallError(error.to_string()))?)
            }
            MemberCall::Proxy(call) => {
                let proxy: &Proxy = self.proxy().ok_or("it has no routes")?;
                let answer = proxy.answer_member(call).await;
                MemberAnswer::Proxy(answer.ok_or("it cannot read the call; upgrade it")?)
            }
        })
    }

    fn replicator(&self) -> Result<&Arc<Replicator>, CallError> {
        self.replicas.as_ref().ok_or_else(|| "it is in no cluster".into())
    }
}
