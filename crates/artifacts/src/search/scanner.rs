//! [`InventoryScanner`]: gives a scan its thread, its caches and its view of the kept versions.
use std::sync::Arc;

use straightway_proxy::probe::InventoryError;
use tokio::sync::Semaphore;

use super::holdings::NodeHoldings;
use crate::inventory::Inventory;
use crate::keep::{KeepStatus, Keeps, KeptView};
use crate::ledger::{SiteLedger, time_allowance};
use crate::package::memory::WithdrawalMemory;
use crate::proxy_slot::ProxySlot;
use crate::stored::MissingMember;
use crate::stored::caches::SiteCaches;

/// Concurrency limit for inventory scans, applied separately to operators and to clients. Each scan uses one core, and memory for the keys
/// that it selects.
pub(crate) const MAX_CONCURRENT_SCANS: usize = 2;

/// Runs the inventory scans of operators and of clients.
#[derive(Debug)]
pub(crate) struct InventoryScanner {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    view: Arc<KeptView>,
    status: Arc<KeepStatus>,
    withdrawal_memory: Arc<WithdrawalMemory>,
}

impl InventoryScanner {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            view: keeps.view.clone(),
            status: keeps.status.clone(),
            withdrawal_memory: Arc::default(),
        }
    }

    /// Runs `work` on a blocking thread, once `semaphore` has a permit.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        semaphore: &Arc<Semaphore>,
        reports_losses: bool,
        work: impl FnOnce(Inventory<'_>) -> Result<T, InventoryError> + Send + 'static,
    ) -> Result<(T, Vec<MissingMember>), InventoryError> {
        self.ledger.wait_for_catch_up().await;
        let proxy = self
            .proxy
            .get()
            .ok_or_else(|| InventoryError::Refused("the node has no mirror".into()))?;
        let local_cache = proxy.local_cache();
        let view = self.view.clone();
        let status = self.status.clone();
        let memory = self.withdrawal_memory.clone();
        let permit = semaphore.clone().acquire_owned().await;
        let task = self.ledger.runtime.spawn_blocking(move || {
            let _permit = permit;
            // Listing the keys is only the first step of a scan.
            let allowance = time_allowance(&view.ledger.copy) / 4;
            let caches = SiteCaches::new(local_cache, view.ledger.cluster().cloned(), allowance);
            let holdings = NodeHoldings::new(view, &status, reports_losses);
            Ok((work(Inventory::new(&caches, &holdings, &memory))?, caches.missing_members()))
        });
        task.await.unwrap_or(Err(InventoryError::Unreadable))
    }
}
