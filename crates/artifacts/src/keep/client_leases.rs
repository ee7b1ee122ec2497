//! Handles `/api/leases`, with which a client protects files from eviction while it downloads them through the node.
use futures_util::future::BoxFuture;
use straightway_ledger::{LeaseId, LeasePhase, LedgerError};

use super::leftovers::IncompleteBodyPolicy;
use super::messages::{LeaseRequest, LeaseResponse};
use super::resolve::{WantedPaths, resolve};
use super::service::Keeps;
use crate::error::KeepError;
use crate::ledger::Requester;

impl Keeps {
    /// Starts or renews a lease, which protects files from eviction while a client downloads them through the node.
    ///
    /// # Errors
    /// The files do not fit, or a lease that is renewed without files has ended.
    #[inline(never)]
    pub fn lease<'a>(
        &'a self,
        request: LeaseRequest,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<LeaseResponse, KeepError>> {
        Box::pin(async move {
            request.check()?;
            self.ledger.require_current().await?;
            let LeaseRequest { host, lease, files } = request;
            let active_lease =
                lease.map(LeaseId).filter(|id| self.ledger.read().leases().contains_key(id));
            if active_lease.is_none() && lease.is_some() && files.is_empty() {
                return Err(LedgerError::LeaseEnded.into());
            }
            let wanted_paths = [WantedPaths { name: String::new(), host, route: None, files }];
            let resolved_paths = resolve(Some(self), &self.routes(), &wanted_paths).await;
            let files = resolved_paths.into_iter().flat_map(|paths| paths.files.into_values());
            let Some(id) = active_lease else {
                let lease =
                    self.begin_lease(requester, LeasePhase::Storing, files.collect()).await?;
                lease
                    .renew_during(Box::pin(
                        self.clear_leftovers(&lease, IncompleteBodyPolicy::Move),
                    ))
                    .await?;
                return Ok(LeaseResponse { lease: lease.hand_to_client().id.0 });
            };
            // Hand the lease to the client before renewing it, so that cancelling this request does not end the lease.
            let lease = self.resume_lease(requester, id).hand_to_client();
            let result = self
                .extend_lease(
                    &lease,
                    LeasePhase::Storing,
                    lease.uncovered_files(files.collect::<Vec<_>>().iter()),
                )
                .await;

            result.map(|()| LeaseResponse { lease: id.0 })
        })
    }

    /// Releases a lease created by [`Self::lease`]. Does nothing if the lease has already ended.
    #[inline(never)]
    pub fn end_lease<'a>(&'a self, lease: u64, requester: &'a Requester) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if self.ledger.read().leases().contains_key(&LeaseId(lease)) {
                self.resume_lease(requester, LeaseId(lease)).end().await;
            }
        })
    }
}
