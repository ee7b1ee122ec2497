//! Handles `/api/leases`, with which a client protects files from eviction while it downloads them through the node.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{LeaseId, LeasePhase, LedgerError};

use super::files::StoredFiles;
use super::leases::Leases;
use super::leftovers::{IncompleteBodyPolicy, Leftovers};
use super::messages::{LeaseRequest, LeaseResponse};
use super::resolve::{WantedPaths, resolve};
use crate::error::KeepError;
use crate::ledger::{Requester, SiteLedger};
use crate::proxy_slot::ProxySlot;

/// The leases that clients start, renew and end.
#[derive(Debug)]
pub struct ClientLeases {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) proxy: ProxySlot,
    pub(super) files: Arc<StoredFiles>,
    pub(super) leases: Arc<Leases>,
    pub(super) leftovers: Arc<Leftovers>,
}

impl ClientLeases {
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
            let resolved_paths =
                resolve(Some(&self.files), &self.proxy.routes(), &wanted_paths).await;
            let files = resolved_paths.into_iter().flat_map(|paths| paths.files.into_values());
            let Some(id) = active_lease else {
                let lease =
                    self.leases.begin(requester, LeasePhase::Storing, files.collect()).await?;
                lease
                    .renew_during(Box::pin(
                        self.leftovers.clear(&lease, IncompleteBodyPolicy::Move),
                    ))
                    .await?;
                return Ok(LeaseResponse { lease: lease.hand_to_client().id.0 });
            };
            // Hand the lease to the client before renewing it, so that cancelling this request does not end the lease.
            let lease = self.leases.resume(requester, id).hand_to_client();
            let result = self
                .leases
                .extend(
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
                self.leases.resume(requester, LeaseId(lease)).end().await;
            }
        })
    }
}
