//! [`SiteCaches`]: the caches that the inventory asks.
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use straightway_proxy::probe::{CacheQuery, CacheQueryResponse, InventoryError, LocalCache};
use tokio::runtime::Handle;

use crate::cluster::{CallError, ClusterLink, MemberAnswer, MemberCall};

/// Timeout for each 64 KiB of a member's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Access to the caches of a node or cluster for one artifact listing. After a request to a member fails, the listing skips that member.
pub(crate) struct SiteCaches {
    pub(crate) local: LocalCache,
    cluster: Option<Arc<dyn ClusterLink>>,
    timeout: Duration,
    missing_members: RefCell<Vec<MissingMember>>,
}

/// A cluster member that did not respond, as reported to API clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingMember {
    /// The member's ID.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// Why the request to the member failed.
    pub reason: String,
}

impl SiteCaches {
    /// A member may take `allowance` longer than usual to respond.
    pub(crate) fn new(
        local: LocalCache,
        cluster: Option<Arc<dyn ClusterLink>>,
        allowance: Duration,
    ) -> Self {
        Self {
            local,
            cluster,
            timeout: RESPONSE_TIMEOUT + allowance,
            missing_members: RefCell::default(),
        }
    }

    /// Returns the members that have failed to respond so far.
    pub(crate) fn missing_members(&self) -> Vec<MissingMember> {
        self.missing_members.borrow().clone()
    }

    /// Sends a request to every cache, and returns the responses that arrive. Must be called on a blocking thread of the runtime.
    ///
    /// # Errors
    /// No cache responded.
    pub(crate) fn query_all(
        &self,
        request: &CacheQuery,
    ) -> Result<Vec<CacheQueryResponse>, InventoryError> {
        let Some(cluster) = self.cluster.clone() else {
            return Ok(vec![self.local.run_query(request)?]);
        };
        let mut missing_members = self.missing_members.borrow_mut();
        let mut members = cluster.members();
        members.retain(|member| missing_members.iter().all(|other| other.id != *member));
        let request = request.clone();
        let timeout = self.timeout;
        let answers = block_on_task(async move {
            let query = |member| query_member(&*cluster, member, &request, timeout);
            join_all(members.into_iter().map(query)).await
        });
        let mut responses = Vec::new();
        for response in answers.ok_or(InventoryError::Unreadable)? {
            match response {
                Ok(response) => responses.push(response),
                Err(member) => missing_members.push(member),
            }
        }
        match missing_members.last().filter(|_| responses.is_empty()) {
            Some(member) => {
                Err(InventoryError::Refused(format!("no member answers: {}", member.reason)))
            }
            None => Ok(responses),
        }
    }
}

/// Waits for `work` on a blocking thread. Returns `None` if the node stops, which cancels a task, whereas a timer on this thread would
/// panic.
pub(crate) fn block_on_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    Handle::current().block_on(tokio::spawn(work)).ok()
}

async fn query_member(
    cluster: &dyn ClusterLink,
    id: u64,
    request: &CacheQuery,
    timeout: Duration,
) -> Result<CacheQueryResponse, MissingMember> {
    let name = cluster.member(id).map_or_default(|member| member.name);
    let reason = match cluster.call(id, MemberCall::Inventory(request.clone()), timeout).await {
        Ok(MemberAnswer::Inventory(response)) => return Ok(response),
        Ok(_) => "it has answered another call".to_owned(),
        Err(CallError(reason)) => reason,
    };
    Err(MissingMember { id, name, reason })
}
