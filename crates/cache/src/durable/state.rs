//! [`DurableState`], the state shared by the threads that persist index changes.
use std::sync::Arc;

use parking_lot::Mutex;

use super::queue::Committer;
use crate::keys::KeyIndex;
use crate::segment::reserve::SegmentAllocator;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;

/// The state shared by the committer and checkpoint threads, which persist index changes. These threads read no objects, so they never wait
/// for readers or for free space.
#[derive(Debug)]
pub(crate) struct DurableState {
    pub(crate) segments: Arc<SegmentAllocator>,
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) committer: Arc<Committer>,
    pub(crate) keys: Arc<KeyIndex>,
    /// Held while a checkpoint is written.
    pub(crate) checkpoint_lock: Mutex<()>,
}

impl DurableState {
    pub(crate) fn new(
        disk: Arc<Disk>,
        catalog: Arc<Catalog>,
        committer: Arc<Committer>,
        keys: Arc<KeyIndex>,
    ) -> Self {
        let segments = catalog.segments.clone();
        Self { segments, disk, catalog, committer, keys, checkpoint_lock: Mutex::default() }
    }
}
