//! The methods of [`SiteLedger`] that read, write and confirm the node's note of its ledger.
use std::collections::BTreeSet;
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use straightway_ledger::Text;
use tokio::time::timeout;

use super::expected::UnexpectedLedger;
use super::service::SiteLedger;

impl SiteLedger {
    /// Reads from `folders` which ledger to expect, and keeps a note there from now on. Call it before the node serves.
    #[inline(never)]
    pub fn read_notes(&self, folders: Vec<PathBuf>) -> BoxFuture<'_, ()> {
        Box::pin(self.expected.read(&self.copy, folders))
    }

    pub(crate) async fn write_notes(&self) {
        if timeout(self.copy.storage.timeout, self.expected.write(&self.copy)).await.is_err() {
            tracing::warn!("the note of the ledger was not written in time; check the disks");
        }
    }

    /// Returns `None` while a member is behind, because the cluster's ledger may be the expected one.
    pub(crate) fn unexpected(&self) -> Option<UnexpectedLedger> {
        self.expected.finding(&self.read()).filter(|_| !self.is_behind())
    }

    /// Accepts the present ledger. Returns the names that thereby stop being own ones, or `None` if this ledger was the expected one.
    pub(crate) async fn confirm(&self) -> Option<BTreeSet<Text>> {
        let freed_names = self.expected.give_up(&self.read())?;
        tracing::warn!(
            freed_names = freed_names.len(),
            "the operator has confirmed a ledger that lacks changes of an earlier run"
        );
        self.revision.bump();
        self.write_notes().await;
        Some(freed_names)
    }
}
