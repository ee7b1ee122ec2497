//! Replaces the kept bytes of files that their service has changed.
//!
//! That cannot be undone, so it is the last download of a keep, and waits until all else is stored.
use std::sync::atomic::Ordering::Relaxed;

use super::WarmRun;
use super::item::WarmItem;
use super::keeping::KeepLease;
use crate::client::error::{WarmError, display_path};

impl WarmRun<'_> {
    /// Without a `lease`, or after a failure, the kept bytes stay.
    pub(super) async fn replace_kept(
        &mut self,
        lease: Option<&KeepLease<'_>>,
    ) -> Result<(), WarmError> {
        let changed_items = self.select_items(WarmItem::differs_from_kept);
        if changed_items.is_empty() {
            return Ok(());
        }
        let is_complete = self.targets.iter().all(|state| !state.has_failed.load(Relaxed))
            && self.select_items(|item| item.is_missing() && !item.differs_from_kept()).is_empty();
        let lease = if is_complete { lease } else { None };
        let outcome = match lease {
            Some(_) => "so the kept bytes are replaced",
            None => "but the kept bytes stay until a warm with --keep succeeds",
        };
        for index in &changed_items {
            let item = &mut self.items[*index];
            let path = display_path(&item.response.request.path);
            self.observer.warn(&format!("{path} may have changed at its service, {outcome}"));
            item.response.request.replaces_kept = lease.is_some();
            item.is_stored = true;
        }
        let Some(lease) = lease else { return Ok(()) };
        self.fetch_items(changed_items).await?;
        self.renew(lease).await?;
        self.confirm_stored().await
    }
}
