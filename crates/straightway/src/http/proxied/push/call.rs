//! [`PushCall`]: hands a step of a push to the node's artifacts.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::request::Parts;
use straightway_artifacts::commands::{PushTarget, Pusher};
use straightway_artifacts::{KeepError, Requester};
use straightway_mirrors::Digest;
use straightway_proxy::transfer::BundleOperator;
use straightway_proxy::{Proxy, Route};

use super::answer::Refusal;
use crate::http::authorize::requester;
use crate::http::exchange::Exchange;
use crate::http::proxied::importing::{on_transfer_thread, operator_for};
use crate::state::NodeState;

/// The repository and the client of a request.
#[derive(Clone)]
pub(super) struct PushCall {
    node: Arc<NodeState>,
    proxy: Arc<Proxy>,
    operator: BundleOperator,
    requester: Requester,
    repository: String,
    folder: String,
}

impl PushCall {
    pub(super) fn new(
        exchange: &Exchange,
        proxy: &Arc<Proxy>,
        route: &Route,
        parts: &Parts,
        repository: &str,
    ) -> Self {
        let node = exchange.node().clone();
        Self {
            proxy: proxy.clone(),
            operator: operator_for(&node, route, parts),
            requester: requester(&node, &parts.headers, exchange.client_ip()),
            repository: repository.to_owned(),
            folder: format!("{}{repository}/", route.settings.path),
            node,
        }
    }

    pub(super) fn repository(&self) -> &str {
        &self.repository
    }

    /// The path of the repository at the node, with a slash at its end.
    pub(super) fn folder(&self) -> &str {
        &self.folder
    }

    pub(super) fn is_published(&self, digest: &Digest) -> bool {
        self.open().is_ok_and(|target| target.is_published(digest))
    }

    /// Runs `step` on a transfer thread. Dropping the future cancels it.
    pub(super) async fn run<T, F>(&self, step: F) -> Result<T, Refusal>
    where
        T: Send + 'static,
        F: for<'a> FnOnce(&'a Pusher, &'a PushTarget<'a>) -> BoxFuture<'a, Result<T, KeepError>>,
        F: Send + 'static,
    {
        let call = self.clone();
        let work = async move { step(&call.node.artifacts.pusher, &call.open()?).await };
        let outcome = on_transfer_thread(work).await?;
        if let Some(error) = outcome.as_ref().err().filter(|error| error.is_out_of_space()) {
            tracing::warn!(name = self.repository, %error, "a push is refused");
        }
        Ok(outcome?)
    }

    fn open(&self) -> Result<PushTarget<'_>, KeepError> {
        let client = (&self.operator, &self.requester);
        self.node.artifacts.pusher.open(&self.proxy, client, &self.repository)
    }
}
