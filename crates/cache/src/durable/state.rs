//! [`DurableState`], what the committer and the checkpoints work on.
use std::sync::Arc;

use parking_lot::Mutex;

use super::queue::Committer;
use crate::keys::KeyIndex;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;

/// The state with which the committer and the checkpoints bring changes of the catalog to the disk. It reads no object,
/// so it never waits for a reader or for space.
#[derive(Debug)]
pub(crate) struct DurableState {
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) committer: Arc<Committer>,
    pub(crate) keys: Arc<KeyIndex>,
    /// Held while a checkpoint is written.
    pub(crate) checkpointing: Mutex<()>,
}
