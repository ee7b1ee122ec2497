//! [`TransientBodies`]: sliced bodies that are only shared among their current readers. All their slices are discarded afterwards.
use std::sync::Arc;

use parking_lot::Mutex;

use super::attributes::SliceLayout;

/// The IDs of temporary bodies. Their slices are stored only so that the current readers can share one download, and are discarded
/// afterwards.
#[derive(Debug, Clone, Default)]
pub(crate) struct TransientBodies(Arc<Mutex<Vec<u64>>>);

/// A guard that marks a sliced body as temporary. While it exists, imports and replication neither add slices to the body nor rely on it.
#[derive(Debug)]
pub(crate) struct TransientBodyGuard {
    registry: TransientBodies,
    body_id: u64,
}

impl TransientBodies {
    pub(crate) fn add(&self, slices: SliceLayout) -> TransientBodyGuard {
        self.0.lock().push(slices.body_id);
        TransientBodyGuard { registry: self.clone(), body_id: slices.body_id }
    }

    pub(super) fn contains(&self, slices: Option<SliceLayout>) -> bool {
        slices.is_some_and(|slices| self.0.lock().contains(&slices.body_id))
    }
}

impl Drop for TransientBodyGuard {
    fn drop(&mut self) {
        let mut body_ids = self.registry.0.lock();
        if let Some(index) = body_ids.iter().position(|body_id| *body_id == self.body_id) {
            body_ids.swap_remove(index);
        }
    }
}
